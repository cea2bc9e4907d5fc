//! Programs that follow the OpenAPI document of release 0.4.0 keep working. The document may only gain things.

use serde_json::{Value, json};
use starling_sorted::SortedSet;

const RECORDED: &str = include_str!("../recorded/openapi-0.4.0.json");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Request,
    Response,
}

struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
    /// The pairs of named schemas that have been compared. Some are recursive.
    seen: SortedSet<(&'a str, &'a str, Direction)>,
    breaks: Vec<String>,
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of a list, or a single value.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

fn resolved<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    match schema["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).unwrap(),
        None => schema,
    }
}

impl<'a> Comparison<'a> {
    fn require(&mut self, holds: bool, place: &str, problem: &str) {
        if !holds {
            self.breaks.push(format!("{place}: {problem}"));
        }
    }

    fn operation(&mut self, place: &str, old: &'a Value, new: &'a Value) {
        if new.is_null() {
            return self.require(false, place, "removed");
        }
        self.require(old["operationId"] == new["operationId"], place, "renamed");
        let find = |operation: &'a Value, wanted: &Value| {
            let mut all = items(&operation["parameters"]).iter();
            all.find(|one| one["name"] == wanted["name"] && one["in"] == wanted["in"])
        };
        for parameter in items(&old["parameters"]) {
            let place = format!("{place} {}", parameter["name"]);
            match find(new, parameter) {
                Some(same) => self.schema(
                    &place,
                    &parameter["schema"],
                    &same["schema"],
                    Direction::Request,
                ),
                None => self.require(false, &place, "removed"),
            }
        }
        for parameter in items(&new["parameters"])
            .iter()
            .filter(|one| one["required"] == true)
        {
            let was_required = find(old, parameter).is_some_and(|same| same["required"] == true);
            self.require(
                was_required,
                &format!("{place} {}", parameter["name"]),
                "required",
            );
        }
        let (old_body, new_body) = (&old["requestBody"], &new["requestBody"]);
        self.require(
            new_body["required"] != true || old_body["required"] == true,
            place,
            "a body is required",
        );
        self.content(place, old_body, new_body, Direction::Request);
        for (status, response) in entries(&old["responses"]) {
            let (place, same) = (format!("{place} {status}"), &new["responses"][status]);
            self.require(!same.is_null(), &place, "removed");
            self.content(&place, response, same, Direction::Response);
        }
    }

    fn content(&mut self, place: &str, old: &'a Value, new: &'a Value, direction: Direction) {
        for (media, content) in entries(&old["content"]) {
            self.schema(
                place,
                &content["schema"],
                &new["content"][media]["schema"],
                direction,
            );
        }
    }

    fn schema(&mut self, place: &str, old: &'a Value, new: &'a Value, direction: Direction) {
        if old.is_null() || new.is_null() {
            return self.require(old.is_null(), place, "removed");
        }
        if let Some((old, new)) = old["$ref"].as_str().zip(new["$ref"].as_str())
            && !self.seen.insert((old, new, direction))
        {
            return;
        }
        let (old, new) = (resolved(self.old, old), resolved(self.new, new));
        let contains =
            |all: &Value, some: &Value| items(some).iter().all(|one| items(all).contains(one));
        self.require(
            contains(&new["enum"], &old["enum"]),
            place,
            "a value is removed",
        );
        let (wider, narrower) = match direction {
            Direction::Request => (new, old),
            Direction::Response => (old, new),
        };
        self.require(
            contains(&wider["type"], &narrower["type"]),
            place,
            "another type",
        );
        self.require(
            contains(&narrower["required"], &wider["required"]),
            place,
            "other fields are required",
        );
        for (name, field) in entries(&old["properties"]) {
            self.schema(
                &format!("{place}.{name}"),
                field,
                &new["properties"][name],
                direction,
            );
        }
        for key in ["items", "additionalProperties"] {
            if old[key].is_object() {
                self.schema(place, &old[key], &new[key], direction);
            }
        }
        // New alternatives follow the recorded ones.
        for key in ["oneOf", "allOf"] {
            for (at, part) in items(&old[key]).iter().enumerate() {
                self.schema(place, part, &new[key][at], direction);
            }
        }
    }
}

fn breaks(old: &Value, new: &Value) -> Vec<String> {
    let mut comparison = Comparison {
        old,
        new,
        seen: SortedSet::new(),
        breaks: Vec::new(),
    };
    for (path, methods) in entries(&old["paths"]) {
        for (method, operation) in entries(methods) {
            comparison.operation(
                &format!("{method} {path}"),
                operation,
                &new["paths"][path][method],
            );
        }
    }
    comparison.breaks
}

#[test]
fn the_api_has_everything_of_the_recorded_document() {
    let old = serde_json::from_str(RECORDED).unwrap();
    let new = serde_json::from_str(starling_http::OPENAPI).unwrap();
    assert_eq!(breaks(&old, &new), [""; 0]);
}

#[test]
fn each_kind_of_break_is_found() {
    let old: Value = serde_json::from_str(RECORDED).unwrap();
    for (table, key, value, is_break) in [
        ("/paths", "/v1/jobs", json!({}), true),
        (
            "/paths/~1v1~1jobs/post/parameters/0",
            "name",
            json!("other"),
            true,
        ),
        (
            "/paths/~1v1~1jobs/post/parameters/0",
            "required",
            json!(true),
            true,
        ),
        ("/paths/~1v1~1jobs/post/responses", "201", Value::Null, true),
        (
            "/components/schemas/UpdateRequest/properties",
            "canary",
            Value::Null,
            true,
        ),
        (
            "/components/schemas/UpdateRequest",
            "required",
            json!(["canary"]),
            true,
        ),
        (
            "/components/schemas/UpdateOrder",
            "enum",
            json!(["start-first"]),
            true,
        ),
        ("/components/schemas/Submitted", "required", json!([]), true),
        (
            "/components/schemas/Submitted/properties/job",
            "type",
            json!("integer"),
            true,
        ),
        (
            "/components/schemas/UpdateRequest/properties",
            "other",
            json!({}),
            false,
        ),
        (
            "/components/schemas/UpdateOrder",
            "enum",
            json!(["start-first", "stop-first", "other"]),
            false,
        ),
    ] {
        let mut new = old.clone();
        new.pointer_mut(table).unwrap()[key] = value;
        assert_eq!(!breaks(&old, &new).is_empty(), is_break, "{table}/{key}");
    }
}
