//! The items of a batch job. Each task processes one item: a number, a line or a file.

use serde::{Deserialize, Serialize};

use crate::content::JobFile;
use crate::error::SpecError;
use crate::job::{JobSpec, MAX_COUNT, Restart};

/// The source of a job's items. Exactly one field is set. The task with index N gets the Nth item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Items {
    /// Numbers, in the syntax of [`Array`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// A text file with one item per line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lines: Option<JobFile>,
    /// A directory whose regular files are the items.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<JobFile>,
}

impl Items {
    /// The uploaded list or directory, if any.
    pub fn content(&self) -> Option<&JobFile> {
        self.lines.as_ref().or(self.files.as_ref())
    }

    /// The job key that sets these items.
    pub const fn key(&self) -> &'static str {
        match (&self.lines, &self.files) {
            (Some(_), _) => "each_line",
            (_, Some(_)) => "each_file",
            _ => "array",
        }
    }
}

impl JobSpec {
    /// All content that the job's owners store: its files, and the content of its items.
    pub fn contents(&self) -> impl Iterator<Item = &JobFile> {
        let items = self.items.as_deref().and_then(Items::content);
        self.files.iter().chain(items)
    }

    /// Whether each task gets its own input file.
    pub fn has_file_items(&self) -> bool {
        self.items.as_ref().is_some_and(|it| it.files.is_some())
    }
}

/// A list of numbers and inclusive ranges with an optional step, such as `1-9,15,20-100:10`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Array {
    /// The first number, the step and the length of each range.
    ranges: Vec<(u64, u64, u32)>,
}

impl Array {
    /// Parses an array of at most [`MAX_COUNT`] numbers.
    pub fn parse(text: &str) -> Result<Self, SpecError> {
        let mut total = 0_u64;
        let mut ranges = Vec::new();
        for part in text.split(',') {
            let (first, step, steps) = parse_range(part).ok_or_else(|| {
                let part: String = part.trim().escape_debug().take(40).collect();
                SpecError::new(
                    "array",
                    format!("`{part}` is not a number or an ascending range"),
                    "use for example 1-9,15, or 0-100:10 for every tenth number",
                )
            })?;
            total = total.saturating_add(steps).saturating_add(1);
            if total > u64::from(MAX_COUNT) {
                let problem = format!("too many items (maximum {MAX_COUNT})");
                return Err(SpecError::new("array", problem, "submit several jobs"));
            }
            ranges.push((first, step, steps as u32 + 1));
        }
        Ok(Self { ranges })
    }

    /// Number of items.
    pub fn count(&self) -> u32 {
        self.ranges.iter().map(|(.., len)| len).sum()
    }

    /// The number at `index`.
    pub fn get(&self, mut index: u32) -> Option<u64> {
        for (first, step, len) in &self.ranges {
            match index.checked_sub(*len) {
                Some(rest) => index = rest,
                None => return Some(first + step * u64::from(index)),
            }
        }
        None
    }
}

/// Returns the first number, the step, and the number of steps.
fn parse_range(text: &str) -> Option<(u64, u64, u64)> {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let Some((first, rest)) = text.split_once('-') else {
        return Some((number(text)?, 1, 0));
    };
    let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
    let (first, step) = (number(first)?, number(step)?);
    let steps = number(last)?.checked_sub(first)?.checked_div(step)?;
    Some((first, step, steps))
}

/// Checks that the job's other settings allow items.
pub(crate) fn check(spec: &JobSpec) -> Result<(), SpecError> {
    let Some(items) = spec.items.as_deref() else {
        return Ok(());
    };
    if let Some(array) = &items.array {
        Array::parse(array)?;
    }
    let has_other_dir = items.files.is_some() && spec.container.is_none() && spec.dir.is_some();
    let conflicts = [
        (spec.vm.is_some(), "vm"),
        (spec.restart == Restart::Always, "restart = \"always\""),
        (spec.sharing.each_node, "on = \"each-node\""),
        (spec.sizing.count.is_some(), "count"),
        (has_other_dir, "dir"),
    ];
    match conflicts.iter().find(|(is_set, _)| *is_set) {
        None => Ok(()),
        Some((_, other)) => Err(SpecError::new(
            items.key(),
            format!("this key cannot be combined with `{other}`"),
            "omit one of them",
        )),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn arrays_list_numbers_and_ranges() {
        let array = Array::parse("1-3, 15,0-25:10").unwrap();
        let numbers: Vec<u64> = (0..).map_while(|index| array.get(index)).collect();
        assert_eq!((numbers, array.count()), (vec![1, 2, 3, 15, 0, 10, 20], 7));
        assert_eq!(Array::parse("1-100000").unwrap().count(), MAX_COUNT);
        let huge = format!("0-{}", u64::MAX);
        for bad in [
            "", "1,", "a", "-1", "3-1", "1-3:0", "1:2", "0-100000", &huge,
        ] {
            assert_eq!(Array::parse(bad).unwrap_err().field, "array", "{bad}");
        }
    }
}
