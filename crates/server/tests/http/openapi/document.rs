//! Queries and validation for an OpenAPI document.

use serde_json::{Map, Value, json};

use crate::client::{Api, RawResponse};

/// An API's OpenAPI description.
pub(super) struct Description {
    pub(super) spec: Value,
    /// Like `spec`, but its schemas reject unknown fields, to catch undocumented ones in responses.
    strict: Value,
}

impl Description {
    pub(super) async fn fetch(api: &Api) -> Self {
        let spec = api.get("/openapi.json").await.json();
        Self { strict: make_strict(&spec), spec }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = (&str, &Value)> {
        let paths = self.spec["paths"].as_object().expect("paths");
        paths.iter().map(|(path, item)| (path.as_str(), item))
    }

    /// All operations, by path and method.
    pub(super) fn operations(&self) -> impl Iterator<Item = (&str, &str, &Value)> {
        self.paths().flat_map(|(path, item)| {
            let methods = item.as_object().expect("an item").iter();
            methods.map(move |(method, operation)| (path, method.as_str(), operation))
        })
    }

    /// Every described body, with its location.
    pub(super) fn contents(&self) -> Vec<(String, Value)> {
        let mut entries = Vec::new();
        collect(&self.spec["paths"], "", "content", &mut entries);
        entries
    }

    /// Every described parameter and header, with its location.
    pub(super) fn parameters_and_headers(&self) -> Vec<(String, Value)> {
        let mut entries = Vec::new();
        collect(&self.spec["paths"], "", "headers", &mut entries);
        collect(&self.spec["paths"], "", "parameters", &mut entries);
        entries
    }

    pub(super) fn references(&self) -> Vec<String> {
        fn gather(value: &Value, references: &mut Vec<String>) {
            match value {
                Value::Object(members) => {
                    references
                        .extend(members.get("$ref").and_then(Value::as_str).map(str::to_owned));
                    members.values().for_each(|member| gather(member, references));
                }
                Value::Array(items) => items.iter().for_each(|item| gather(item, references)),
                _ => {}
            }
        }
        let mut references = Vec::new();
        gather(&self.spec, &mut references);
        references
    }

    /// Panics if `document` doesn't match `schema`.
    pub(super) fn check(&self, location: &str, schema: &Value, document: &Value) {
        let mut root_schema = make_strict(schema);
        root_schema["components"] = self.strict["components"].clone();
        let validator = jsonschema::draft202012::new(&root_schema).expect("a schema");
        let errors: Vec<_> = validator
            .iter_errors(document)
            .map(|error| format!("{error} at {}", error.instance_path()))
            .collect();
        assert!(errors.is_empty(), "{location}: {errors:#?}\n{document:#}");
    }

    /// Panics if `body` doesn't match the operation's JSON request schema.
    pub(super) fn check_request(&self, path: &str, method: &str, line: &str, body: &str) {
        let contents = &self.spec["paths"][path][method]["requestBody"]["content"];
        if contents.get("application/octet-stream").is_none() {
            let schema = contents["application/json"].get("schema").expect("a JSON body");
            self.check(line, schema, &serde_json::from_str(body).expect("JSON"));
        }
    }

    /// Panics if a response's status, content type, headers or body don't match the description.
    pub(super) fn check_response(
        &self,
        path: &str,
        method: &str,
        line: &str,
        response: &RawResponse,
    ) {
        let operation = &self.spec["paths"][path][method];
        let expected = &operation["responses"][response.status.to_string()];
        assert!(expected.is_object(), "{line}: {} is not described", response.status);
        for (name, header) in expected["headers"].as_object().into_iter().flatten() {
            let Some(text) = response.header(&name.to_lowercase()) else { continue };
            let number = text.parse::<u64>().map(Value::from).ok();
            let is_number = header["schema"]["type"] == "integer";
            let value = number.filter(|_| is_number).unwrap_or_else(|| text.into());
            self.check(&format!("{line}: {name}"), &header["schema"], &value);
        }
        for name in response.header_names().filter(|name| name.starts_with("stator-")) {
            let mut known_headers = expected["headers"].as_object().into_iter().flat_map(Map::keys);
            let is_described = known_headers.any(|known| {
                let known = known.to_lowercase();
                known == *name
                    || known.strip_suffix('*').is_some_and(|prefix| name.starts_with(prefix))
            });
            assert!(is_described, "{line}: {name} is not described");
        }
        let Some(contents) = expected["content"].as_object() else {
            assert!(response.body.is_empty(), "{line}: a body that is not described");
            return;
        };
        let content_type = response.header("content-type").expect("a body has a type");
        let media_type = content_type.split(';').next().unwrap_or_default();
        let content =
            contents.get(content_type).or(contents.get(media_type)).or(contents.get("*/*"));
        let content = content.unwrap_or_else(|| panic!("{line}: {content_type} is not described"));
        let schema = &content["schema"];
        if schema["format"] == "binary" {
            return;
        }
        match media_type {
            "application/x-ndjson" => {
                for json_line in response.text().lines() {
                    self.check(
                        line,
                        schema,
                        &serde_json::from_str(json_line).expect("a line of JSON"),
                    );
                }
                assert!(!response.text().is_empty(), "{line}: no line to check");
            }
            "text/plain" | "text/html" | "application/openmetrics-text" => {
                self.check(line, schema, &response.text().into());
            }
            _ => self.check(line, schema, &response.json()),
        }
    }
}

/// Collects the children of every field named `field`, with their locations.
fn collect(value: &Value, location: &str, field: &str, out: &mut Vec<(String, Value)>) {
    let entries: Vec<(String, &Value)> = match value {
        Value::Object(members) => {
            members.iter().map(|(name, member)| (name.replace('/', "~1"), member)).collect()
        }
        Value::Array(items) => {
            items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
        }
        _ => return,
    };
    for (name, member) in entries {
        let location = format!("{location}/{name}");
        if name == field {
            match member {
                Value::Object(members) => out.extend(members.iter().map(|(name, member)| {
                    (format!("{location}/{}", name.replace('/', "~1")), member.clone())
                })),
                Value::Array(items) => {
                    out.extend(items.iter().map(|item| (location.clone(), item.clone())));
                }
                _ => {}
            }
        }
        collect(member, &location, field, out);
    }
}

/// Returns a copy of `value` whose object schemas reject unknown fields.
pub(super) fn make_strict(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let mut members: Map<String, Value> =
                members.iter().map(|(name, member)| (name.clone(), make_strict(member))).collect();
            let has_properties = members.get("properties").is_some_and(Value::is_object);
            if has_properties && !members.contains_key("additionalProperties") {
                members.insert("additionalProperties".to_owned(), json!(false));
            }
            Value::Object(members)
        }
        Value::Array(items) => items.iter().map(make_strict).collect(),
        other => other.clone(),
    }
}
