//! Generates the reference of job keys and the JSON Schema for editors from the API's types, and fails if the copies in
//! `docs/` are out of date. `STARLING_UPDATE=1` rewrites them.

use std::collections::VecDeque;
use std::fmt::Write as _;

use serde_json::{Map, Value, json};

const PREFIX: &str = "#/components/schemas/";
const INTRODUCTION: &str = "These are all keys of a [job file](../services/jobs.md), and of a job in the [API](api.md). `starling explain KEY` prints one. A file holds the keys of one job, or several
`[[job]]` tables and an optional `project`. A quantity is a number in the key's base unit (cores, bytes or seconds), or a string with a
unit: `\"500m\"`, `\"64MiB\"`, `\"1h30m\"`.

Editors that use Taplo, such as VS Code with Even Better TOML, complete and check a file whose first line is `#:schema job.schema.json`.
Copy [job.schema.json](../job.schema.json) next to the file.
";

struct Schemas(Map<String, Value>);

impl Schemas {
    fn load() -> Self {
        let document: Value = serde_json::from_str(starling_http::OPENAPI).unwrap();
        Self(
            document["components"]["schemas"]
                .as_object()
                .unwrap()
                .clone(),
        )
    }

    /// A type in words. A table that it refers to is added to `tables`.
    fn describe<'a>(&'a self, schema: &'a Value, tables: &mut Vec<&'a Value>) -> String {
        if let Some(name) = referenced(schema) {
            return match name {
                "Quantity" => "quantity".to_owned(),
                name => self.describe(&self.0[name], tables),
            };
        }
        if let Some(options) = schema["oneOf"].as_array() {
            let options = options.iter().filter(|option| option["type"] != "null");
            let options: Vec<_> = options
                .map(|option| self.describe(option, tables))
                .collect();
            return options.join(" or ");
        }
        if let Some(values) = schema["enum"].as_array() {
            let values: Vec<_> = values.iter().map(|value| format!("`{value}`")).collect();
            return values.join(", ");
        }
        match schema["type"]
            .as_str()
            .or_else(|| schema["type"][0].as_str())
            .unwrap()
        {
            "array" => format!("list of {}", self.describe(&schema["items"], tables)),
            "object" if schema["properties"].is_object() => {
                tables.push(schema);
                "table".to_owned()
            }
            "object" => format!(
                "map to {}",
                self.describe(&schema["additionalProperties"], tables)
            ),
            other => other.to_owned(),
        }
    }

    fn markdown(&self) -> String {
        let mut text = INTRODUCTION.to_owned();
        let mut queue = VecDeque::from([(String::new(), &self.0["JobRequest"])]);
        // Each table is described once, under the first key that has it.
        let mut described: Vec<(String, &Value)> = Vec::new();
        while let Some((path, table)) = queue.pop_front() {
            match path.strip_suffix('.') {
                Some(name) => write!(text, "\n## `{name}`\n\n{}\n", description(table)).unwrap(),
                None => text.push_str("\n## Top level\n"),
            }
            text.push_str("\n| key | type | description |\n| --- | --- | --- |\n");
            let mut keys: Vec<_> = table["properties"].as_object().unwrap().iter().collect();
            keys.sort_by_key(|(key, _)| *key);
            for (key, schema) in keys {
                let mut tables = Vec::new();
                let (mut kind, about) = (self.describe(schema, &mut tables), description(schema));
                assert!(!about.is_empty(), "{path}{key} has no description");
                for table in tables {
                    match described
                        .iter()
                        .find(|(_, known)| std::ptr::eq(*known, table))
                    {
                        Some((first, _)) => write!(kind, ", as in `{first}`").unwrap(),
                        None => {
                            described.push((format!("{path}{key}"), table));
                            queue.push_back((format!("{path}{key}."), table));
                        }
                    }
                }
                writeln!(text, "| `{path}{key}` | {kind} | {about} |").unwrap();
            }
        }
        text
    }

    fn json_schema(&self) -> String {
        let mut definitions = Map::new();
        self.collect("JobRequest", &mut definitions);
        let job = json!({ "$ref": format!("{PREFIX}JobRequest") });
        let several = json!({
            "type": "object",
            "required": ["job"],
            "additionalProperties": false,
            "properties": {
                "project": { "type": "string", "description": "The project of the jobs that name none." },
                "job": { "type": "array", "items": job },
            },
        });
        let mut schema = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "title": "Starling job file",
            "anyOf": [job, several],
            "$defs": definitions,
        });
        schema.sort_all_objects();
        serde_json::to_string_pretty(&schema)
            .unwrap()
            .replace(PREFIX, "#/$defs/")
            + "\n"
    }

    /// Adds a schema and all that it refers to.
    fn collect(&self, name: &str, into: &mut Map<String, Value>) {
        if into.insert(name.to_owned(), self.0[name].clone()).is_none() {
            for rest in self.0[name].to_string().split(PREFIX).skip(1) {
                self.collect(rest.split('"').next().unwrap(), into);
            }
        }
    }
}

fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix(PREFIX)
}

/// A description as one table cell. That of an optional reference is on the reference.
fn description(schema: &Value) -> String {
    let options = schema["oneOf"].as_array().into_iter().flatten();
    let mut all = std::iter::once(schema).chain(options);
    let text = all.find_map(|schema| schema["description"].as_str());
    let words: Vec<_> = text.unwrap_or_default().split_whitespace().collect();
    words.join(" ").replace('|', "\\|")
}

#[test]
fn the_generated_pages_are_up_to_date() {
    let schemas = Schemas::load();
    starling_testing::generated_page("job-keys", "Job keys", &schemas.markdown());
    starling_testing::generated_file("job.schema.json", &schemas.json_schema());
}
