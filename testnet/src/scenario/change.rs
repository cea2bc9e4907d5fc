//! Overrides of scenario keys for parameter studies: `workload.load=0.5,0.7,0.9`.

use starling_api::text::qualified;
use toml::{Table, Value};

/// A key and the values to run it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Dotted path of the key. An array of tables selects its first element, or an index as in `fault:1.for`, a name as
    /// in `jobs:home/db.pending`, or all elements as in `nodes:*.cpu`.
    pub key: String,
    /// Values in TOML syntax. Strings may be unquoted.
    pub values: Vec<String>,
}

impl Change {
    /// Reads `KEY=VALUE` or `KEY=VALUE,VALUE`.
    ///
    /// # Errors
    ///
    /// Returns a message with the expected syntax.
    pub fn parse(text: &str) -> Result<Self, String> {
        let right = "write KEY=VALUE or KEY=VALUE,VALUE, for example workload.load=0.5,0.7,0.9";
        let (key, values) = text.split_once('=').ok_or(right)?;
        let values = split(values);
        if key.trim().is_empty() || values.iter().any(String::is_empty) {
            return Err(right.to_owned());
        }
        Ok(Self {
            key: key.trim().to_owned(),
            values,
        })
    }

    /// Returns the scenario text with the key set to `value`.
    ///
    /// # Errors
    ///
    /// Fails if the key's path leads through a value that is not a table.
    pub fn apply(&self, text: &str, value: &str) -> Result<String, String> {
        let mut root: Table = text.parse().map_err(|error| format!("{error}"))?;
        let given = format!("value = {value}").parse::<Table>();
        let given = given.ok().and_then(|mut table| table.remove("value"));
        let given = given.unwrap_or_else(|| Value::String(value.to_owned()));
        let (tables, last) = self.key.rsplit_once('.').unwrap_or(("", &self.key));
        let mut selected = vec![&mut root];
        for name in tables.split('.').filter(|name| !name.is_empty()) {
            selected = Vec::from_iter(selected.into_iter().flat_map(|table| enter(table, name)));
            if selected.is_empty() {
                let key = &self.key;
                return Err(format!(
                    "`{name}` in `{key}` is not a table of the scenario; a job of a project is `jobs:PROJECT/NAME`"
                ));
            }
        }
        for table in selected {
            table.insert(last.to_owned(), given.clone());
        }
        toml::to_string(&root).map_err(|error| error.to_string())
    }
}

/// Returns the table `name`, creating it if missing. In an array, selects by the text after `:`, or the first element.
fn enter<'a>(table: &'a mut Table, name: &str) -> Vec<&'a mut Table> {
    let (name, selector) = name.split_once(':').unwrap_or((name, "0"));
    let inner = table
        .entry(name)
        .or_insert_with(|| Value::Table(Table::new()));
    let is_selected = |(index, table): &(usize, &mut Table)| match selector.parse::<usize>() {
        Ok(number) => number == *index,
        Err(_) => selector == "*" || name_of(table).is_some_and(|name| name == selector),
    };
    match inner {
        Value::Table(table) => vec![table],
        Value::Array(list) => {
            let tables = list.iter_mut().filter_map(Value::as_table_mut).enumerate();
            tables.filter(is_selected).map(|(_, table)| table).collect()
        }
        _ => Vec::new(),
    }
}

/// The name of an element. That of a snapshot's job is in its `spec`, and includes the project.
fn name_of(table: &Table) -> Option<String> {
    let table = table.get("spec").and_then(Value::as_table).unwrap_or(table);
    let text = |key| table.get(key).and_then(Value::as_str).unwrap_or_default();
    qualified(text("project"), text("name"))
}

/// Splits at commas outside quotes and brackets, so that `{ uniform = ["1s", "3s"] }` is one value.
fn split(text: &str) -> Vec<String> {
    let (mut values, mut depth, mut quoted) = (vec![String::new()], 0_i32, false);
    for c in text.chars() {
        match c {
            '"' => quoted = !quoted,
            '[' | '{' if !quoted => depth += 1,
            ']' | '}' if !quoted => depth -= 1,
            _ => {}
        }
        match values.last_mut() {
            Some(last) if c != ',' || quoted || depth > 0 => last.push(c),
            _ => values.push(String::new()),
        }
    }
    values.iter().map(|value| value.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[workload]\nload = 0.5\n[[fault]]\nat = \"1s\"\n[[fault]]\nat = \"2s\"\n";

    fn changed(change: &str) -> Table {
        let change = Change::parse(change).unwrap();
        change
            .apply(TEXT, &change.values[0])
            .unwrap()
            .parse()
            .unwrap()
    }

    #[test]
    fn values_are_set_at_the_key_path() {
        assert_eq!(
            changed("workload.load=0.7")["workload"]["load"].as_float(),
            Some(0.7)
        );
        assert_eq!(
            changed("fault:1.at=9s")["fault"][1]["at"].as_str(),
            Some("9s")
        );
        assert_eq!(
            changed("sim.owners=2")["sim"]["owners"].as_integer(),
            Some(2)
        );
        let spread = changed("workload.duration={ uniform = [\"1s\", \"3s\"] }");
        assert_eq!(
            spread["workload"]["duration"]["uniform"][1].as_str(),
            Some("3s")
        );
    }

    #[test]
    fn values_are_split_and_empty_ones_are_rejected() {
        let change = Change::parse("a.b = 1, \"x,y\",[1,2]").unwrap();
        assert_eq!(change.values, ["1", "\"x,y\"", "[1,2]"]);
        for wrong in ["a.b", "=1", "a=", "a=1,,2"] {
            assert!(Change::parse(wrong).is_err(), "{wrong}");
        }
        let through = Change::parse("workload.load.x=1").unwrap();
        assert!(through.apply(TEXT, "1").is_err());
    }
}
