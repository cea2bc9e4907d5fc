//! Converts the settings of projects.

use starling_api::{ApiError, NO_LIMIT, Quantity, SetProject, clipped};
use starling_placement::Amounts;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_placement::items::is_resource_name;
use starling_spec::sharing::MAX_ENTRIES;

use crate::parse;

/// Maximum weight of a project. Its reciprocal is the minimum.
const MAX_WEIGHT: f64 = 1_000.0;

/// Parses an amount of a resource, which may be 0, into millicores, bytes or thousandths of an item.
pub fn amount(resource: &str, amount: &Quantity) -> Result<u64, ApiError> {
    let is_built_in = ["cpu", "memory", "disk"].contains(&resource);
    if !is_built_in && !is_resource_name(resource) {
        let problem = format!("`{}` is not the name of a resource", clipped(resource));
        return Err(ApiError::invalid(
            "quota",
            problem,
            "use cpu, memory, disk or a named resource such as gpu",
        ));
    }
    match resource {
        _ if amount.to_string() == "0" => Ok(0),
        "cpu" => amount.cpu_millis(resource).map(u64::from),
        "memory" => amount.memory(resource),
        "disk" => amount.disk(resource),
        _ => amount.items(resource).map(u64::from),
    }
}

/// Checks the length and characters of a project's name.
pub fn check_project_name(name: &str) -> Result<(), ApiError> {
    parse::name("project", Some(name.to_owned())).map(drop)
}

/// Applies a change to a project's weight, in thousandths, and its quota.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
pub fn project_settings(
    change: &SetProject,
    (weight, quota): (u32, &Amounts),
) -> Result<(u32, Amounts), ApiError> {
    parse::name("name", Some(change.name.clone()))?;
    let weight = match change.weight {
        None => weight,
        Some(weight) if (1.0 / MAX_WEIGHT..=MAX_WEIGHT).contains(&weight) => {
            (weight * f64::from(DEFAULT_WEIGHT)).round() as u32
        }
        Some(weight) => {
            let problem = format!("{weight} is out of range");
            return Err(ApiError::invalid("weight", problem, "use 0.001 to 1000"));
        }
    };
    let retained = quota
        .iter()
        .filter(|(name, _)| !change.clear_quota && !change.quota.contains_key(*name));
    let mut limits: Vec<_> = retained
        .map(|(name, limit)| (name.to_owned(), limit))
        .collect();
    for (name, limit) in &change.quota {
        if limit.to_string() != NO_LIMIT {
            limits.push((name.clone(), amount(name, limit)?));
        }
    }
    if limits.len() > MAX_ENTRIES {
        let problem = format!("more than {MAX_ENTRIES} resources are limited");
        return Err(ApiError::invalid("quota", problem, "limit fewer"));
    }
    Ok((weight, limits.into_iter().collect()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn changed(fields: &str) -> Result<String, Option<String>> {
        let change = serde_json::from_str(&format!(r#"{{"name": "lab", {fields}}}"#)).unwrap();
        let quota = [("cpu".to_owned(), 8_000), ("gpu".to_owned(), 2_000)]
            .into_iter()
            .collect();
        let settings = project_settings(&change, (2_000, &quota)).map_err(|error| error.field)?;
        Ok(serde_json::to_string(&settings).unwrap())
    }

    #[test]
    fn omitted_settings_keep_their_values() {
        for (fields, expected) in [
            (r#""weight": 0.5"#, r#"[500,{"cpu":8000,"gpu":2000}]"#),
            (
                r#""quota": {"gpu": 0, "disk": "1k"}"#,
                r#"[2000,{"cpu":8000,"disk":1000,"gpu":0}]"#,
            ),
            (r#""quota": {"cpu": "none"}"#, r#"[2000,{"gpu":2000}]"#),
            (
                r#""quota": {"cpu": 1}, "clear_quota": true"#,
                r#"[2000,{"cpu":1000}]"#,
            ),
        ] {
            assert_eq!(changed(fields).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn invalid_settings_are_named() {
        for (fields, field) in [
            (r#""weight": 0"#, "weight"),
            (r#""quota": {"GPU": 1}"#, "quota"),
            (r#""quota": {"memory": 32}"#, "memory"),
        ] {
            assert_eq!(changed(fields), Err(Some(field.to_owned())));
        }
    }
}
