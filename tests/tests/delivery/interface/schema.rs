//! Fields, types and enum values from a JSON schema.

use serde_json::{Value, json};

use super::listing::Listing;

/// An input may come to accept more, and an output to guarantee more.
#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    Input,
    Output,
}

pub fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the members of an object by name, whichever features `serde_json` has.
pub fn members(value: &Value) -> Vec<(&String, &Value)> {
    let mut members = Vec::from_iter(value.as_object().into_iter().flatten());
    members.sort_by_key(|(name, _)| *name);
    members
}

/// Returns a string without quotes, nothing for null, and JSON for anything else.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A schema within a document.
#[derive(Clone, Copy)]
pub struct Schema<'a> {
    pub document: &'a Value,
    pub node: &'a Value,
}

impl<'a> Schema<'a> {
    pub fn of(document: &'a Value) -> Self {
        Schema {
            document,
            node: document,
        }
    }

    /// Returns another schema of the document. The chart's definitions are followed, because users never see their names.
    pub fn at(self, node: &'a Value) -> Self {
        let is_one_key = elements(&node["oneOf"]).all(|choice| members(&choice["properties"]).len() == 1);
        let is_known = node["allOf"].is_null()
            && node["anyOf"].is_null()
            && (is_one_key || node["oneOf"] == json!([node["oneOf"][0], {"type": "null"}]));
        assert!(is_known, "unknown combination of schemas: {node}");
        match text(&node["$ref"]).strip_prefix("#/definitions/") {
            Some(name) => self.at(&self.document["definitions"][name]),
            None => Schema { node, ..self },
        }
    }

    /// Returns a keyword's value, also from a choice between a schema and null.
    pub fn get(self, keyword: &str) -> &'a Value {
        match self.node.get(keyword) {
            None if self.is_optional() => &self.node["oneOf"][0][keyword],
            value => value.unwrap_or(&Value::Null),
        }
    }

    fn is_optional(self) -> bool {
        self.node["oneOf"][1]["type"] == "null"
    }

    /// Returns the name of the OpenAPI component that it refers to.
    pub fn component(self) -> Option<&'a str> {
        self.get("$ref").as_str()?.strip_prefix("#/components/schemas/")
    }

    /// Returns its types apart from null.
    pub fn types(self) -> Vec<&'a str> {
        if self.get("x-kubernetes-int-or-string") == true {
            return vec!["integer", "string"];
        }
        let types = elements(self.get("type"))
            .chain([self.get("type")])
            .filter_map(Value::as_str);
        types
            .filter(|name| *name != "null")
            .chain(self.component())
            .collect()
    }

    pub fn is_nullable(self) -> bool {
        self.get("nullable") == true
            || self.is_optional()
            || elements(self.get("type")).any(|name| name == "null")
    }

    pub fn fields(self) -> impl Iterator<Item = (&'a String, Self)> {
        let choices = elements(self.get("oneOf")).filter(move |_| !self.is_optional());
        members(self.get("properties"))
            .into_iter()
            .chain(choices.flat_map(|choice| members(&choice["properties"])))
            .map(move |(name, node)| (name, self.at(node)))
    }

    /// Returns the schema of an array's elements or a map's values, with the suffix for its path.
    pub fn content(self) -> Option<(&'static str, Self)> {
        [
            ("[]", self.get("items")),
            (".*", self.get("additionalProperties")),
        ]
        .into_iter()
        .find(|(_, node)| node.is_object())
        .map(|(suffix, node)| (suffix, self.at(node)))
    }

    pub fn list(self, path: &str, direction: Direction, listing: &mut Listing) {
        let required = elements(self.get("required")).map(text);
        if direction == Direction::Input {
            for name in self
                .types()
                .into_iter()
                .chain(self.is_nullable().then_some("null"))
            {
                listing.add(format!("{path}: {name}"));
            }
            required.for_each(|field| listing.require(path, &field));
        } else {
            listing.add(format!("{path}: {}", self.types().join(" or ")));
            if !self.is_nullable() {
                listing.add(format!("{path} is never null"));
            }
            required.for_each(|field| listing.add(format!("{path}.{field} is always present")));
        }
        for value in elements(self.get("enum")) {
            listing.add(format!("{path} = {value}"));
        }
        for (name, field) in self.fields() {
            field.list(&format!("{path}.{name}"), direction, listing);
        }
        if let Some((suffix, content)) = self.content() {
            content.list(&format!("{path}{suffix}"), direction, listing);
        }
        if let Some(name) = self.component() {
            let kind = if direction == Direction::Input {
                "input"
            } else {
                "output"
            };
            let path = format!("api {kind} {name}");
            if !listing.offers(&path) {
                self.at(&self.document["components"]["schemas"][name])
                    .list(&path, direction, listing);
            }
        }
    }
}

#[test]
fn a_schema_breaks_if_it_accepts_or_guarantees_less() {
    use Direction::{Input, Output};
    let object = |field: Value, required: &[&str]| json!({"type": "object", "properties": {"a": field}, "required": required});
    let optional = object(json!({"type": "string"}), &[]);
    let required = object(json!({"type": "string"}), &["a"]);
    let nullable = object(json!({"type": ["string", "null"]}), &[]);
    let empty = json!({"type": "object"});
    for (direction, old, new, breaks) in [
        (Input, &optional, &required, true),
        (Input, &empty, &required, true),
        (Input, &optional, &empty, true),
        (Input, &nullable, &optional, true),
        (Input, &json!({"enum": [1, 2]}), &json!({"enum": [1]}), true),
        (Input, &required, &nullable, false),
        (Input, &empty, &object(required.clone(), &[]), false),
        (Output, &required, &optional, true),
        (Output, &optional, &nullable, true),
        (Output, &nullable, &required, false),
    ] {
        let [released, today] = [old, new].map(|schema| {
            let mut listing = Listing::default();
            Schema::of(schema).list("$", direction, &mut listing);
            listing
        });
        assert_eq!(today.breaks(&released).next().is_some(), breaks, "{old} to {new}");
    }
}
