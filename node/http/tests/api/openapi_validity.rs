//! Validates `/openapi.json` against the parts of OpenAPI 3.1 that it uses and that client generators rely on.
#![allow(clippy::unwrap_used)]

use serde_json::{Map, Value};
use starling_sorted::SortedSet;

use starling_http::OPENAPI;

const METHODS: [&str; 8] = [
    "get", "put", "post", "delete", "options", "head", "patch", "trace",
];
const TYPES: [&str; 7] = [
    "null", "boolean", "object", "array", "number", "string", "integer",
];

/// Collects violations with their locations.
struct Check<'a> {
    document: &'a Value,
    wrong: Vec<String>,
}

impl Check<'_> {
    fn expect(&mut self, holds: bool, at: &str, what: &str) {
        if !holds {
            self.wrong.push(format!("{at}: {what}"));
        }
    }

    fn object<'v>(&mut self, value: &'v Value, at: &str) -> Option<&'v Map<String, Value>> {
        self.expect(value.is_object(), at, "is not an object");
        value.as_object()
    }

    /// Checks that all `needed` fields are present and that all others are `known`.
    fn fields(&mut self, object: &Map<String, Value>, at: &str, known: &[&str], needed: &[&str]) {
        for key in object.keys() {
            let is_known = known.contains(&&key[..]) || needed.contains(&&key[..]);
            self.expect(
                is_known || key.starts_with("x-"),
                at,
                &format!("has unknown field `{key}`"),
            );
        }
        for key in needed {
            self.expect(object.contains_key(*key), at, &format!("lacks `{key}`"));
        }
    }

    fn all(&mut self) {
        let document = self.document.as_object().unwrap();
        let known = ["servers", "tags", "components", "security", "externalDocs"];
        self.fields(
            document,
            "the document",
            &known,
            &["openapi", "info", "paths"],
        );
        let version = self.document["openapi"].as_str().unwrap_or_default();
        self.expect(version.starts_with("3.1."), "openapi", "is not 3.1");
        let info = self.object(&document["info"], "info").unwrap();
        let known = [
            "description",
            "license",
            "contact",
            "summary",
            "termsOfService",
        ];
        self.fields(info, "info", &known, &["title", "version"]);
        let mut ids = SortedSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            self.expect(path.starts_with('/'), path, "does not begin with `/`");
            for (method, operation) in item.as_object().unwrap() {
                let at = format!("{method} {path}");
                self.expect(METHODS.contains(&&method[..]), &at, "is not an HTTP method");
                self.operation(path, operation, &at);
                let id = operation["operationId"].as_str().unwrap_or_default();
                self.expect(
                    !id.is_empty() && ids.insert(id.to_owned()),
                    &at,
                    "has a missing or duplicate operation ID",
                );
            }
        }
        for (name, schema) in self.document["components"]["schemas"].as_object().unwrap() {
            self.schema(schema, name);
        }
        self.security(&self.document["security"], "the document");
    }

    fn operation(&mut self, path: &str, operation: &Value, at: &str) {
        let Some(fields) = self.object(operation, at) else {
            return;
        };
        let known = [
            "tags",
            "summary",
            "description",
            "operationId",
            "parameters",
            "requestBody",
            "deprecated",
            "security",
        ];
        self.fields(fields, at, &known, &["responses"]);
        let mut named = SortedSet::new();
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            let (name, place) = (&parameter["name"], &parameter["in"]);
            let at = format!("{at}, parameter {name}");
            let new = named.insert((name.to_string(), place.to_string()));
            self.expect(new, &at, "occurs twice");
            let place = place.as_str().unwrap_or_default();
            let is_place = ["query", "header", "path", "cookie"].contains(&place);
            self.expect(is_place, &at, "has an invalid location");
            if place == "path" {
                let inside = format!("{{{}}}", name.as_str().unwrap_or_default());
                self.expect(path.contains(&inside), &at, "is not in the path");
                self.expect(parameter["required"] == true, &at, "must be required");
            }
            self.schema(&parameter["schema"], &at);
        }
        let in_path = named
            .iter()
            .filter(|(_, place)| place == "\"path\"")
            .count();
        self.expect(
            in_path == path.matches('{').count(),
            at,
            "lacks a path parameter",
        );
        if let Some(body) = operation.get("requestBody") {
            self.content(&body["content"], &format!("{at}, body"));
        }
        let responses = operation["responses"].as_object();
        self.expect(
            responses.is_some_and(|all| !all.is_empty()),
            at,
            "has no responses",
        );
        for (status, response) in responses.into_iter().flatten() {
            let at = format!("{at}, {status}");
            self.expect(
                status.parse::<u16>().is_ok() || status == "default",
                &at,
                "is not a status code",
            );
            let description = response["description"].as_str().unwrap_or_default();
            self.expect(!description.is_empty(), &at, "has no description");
            if let Some(content) = response.get("content") {
                self.content(content, &at);
            }
        }
        if let Some(security) = operation.get("security") {
            self.security(security, at);
        }
    }

    fn content(&mut self, content: &Value, at: &str) {
        for (kind, media) in content.as_object().unwrap() {
            self.expect(kind.contains('/'), at, "has an invalid media type");
            self.schema(&media["schema"], at);
        }
    }

    /// Checks that each named security scheme exists.
    fn security(&mut self, security: &Value, at: &str) {
        let schemes = &self.document["components"]["securitySchemes"];
        let asked = security.as_array().into_iter().flatten();
        let names: Vec<&String> = asked
            .filter_map(Value::as_object)
            .flat_map(Map::keys)
            .collect();
        self.expect(!names.is_empty(), at, "has no security requirement");
        for name in names {
            self.expect(schemes[name]["type"] == "http", at, "names no scheme");
        }
    }

    /// Checks a schema recursively against JSON Schema 2020-12.
    fn schema(&mut self, schema: &Value, at: &str) {
        if schema.is_boolean() {
            return;
        }
        let Some(fields) = self.object(schema, at) else {
            return;
        };
        if let Some(to) = fields.get("$ref") {
            let to = to.as_str().unwrap_or_default();
            let found = to
                .strip_prefix('#')
                .and_then(|at| self.document.pointer(at));
            self.expect(found.is_some(), at, &format!("refers to nothing: {to}"));
        }
        let types = match fields.get("type") {
            Some(Value::Array(types)) => types.iter().collect(),
            one => one.into_iter().collect::<Vec<_>>(),
        };
        let is_type = |name: &&Value| name.as_str().is_some_and(|name| TYPES.contains(&name));
        self.expect(types.iter().all(is_type), at, "has an invalid type");
        self.expect(
            !fields.contains_key("nullable"),
            at,
            "`nullable` is of version 3.0",
        );
        let properties = fields.get("properties").and_then(Value::as_object);
        for name in fields
            .get("required")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let name = name.as_str().unwrap_or_default();
            let known = properties.is_some_and(|all| all.contains_key(name));
            self.expect(known, at, &format!("requires undefined property `{name}`"));
        }
        for (name, inner) in properties.into_iter().flatten() {
            self.schema(inner, &format!("{at}.{name}"));
        }
        for key in ["items", "additionalProperties", "propertyNames", "not"] {
            if let Some(inner) = fields.get(key) {
                self.schema(inner, &format!("{at}.{key}"));
            }
        }
        for key in ["oneOf", "anyOf", "allOf", "prefixItems"] {
            for inner in fields
                .get(key)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
            {
                self.schema(inner, &format!("{at}.{key}"));
            }
        }
    }
}

#[test]
fn the_description_is_valid_openapi() {
    let document: Value = serde_json::from_str(OPENAPI).unwrap();
    let mut check = Check {
        document: &document,
        wrong: Vec::new(),
    };
    check.all();
    assert!(check.wrong.is_empty(), "{:#?}", check.wrong);
}
