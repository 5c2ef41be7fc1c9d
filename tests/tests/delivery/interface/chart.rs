//! The Helm chart's values, and its resource `Database`.

use serde_json::Value;

use super::build::Build;
use super::listing::Listing;
use super::schema::{Direction, Schema, elements, text};

pub struct Chart {
    /// The `spec` of `crd.json`.
    pub resource: Value,
    pub schema: Value,
    pub values: Vec<Key>,
}

/// A key of `values.yaml`.
pub struct Key {
    pub path: Vec<String>,
    /// Empty if other keys are nested in it.
    pub default: String,
    pub comment: String,
}

impl Chart {
    pub fn read(build: &Build) -> Chart {
        let read =
            |file| std::fs::read_to_string(build.source.join("packaging/helm/pg-quorum").join(file)).unwrap();
        let json = |file| serde_json::from_str::<Value>(&read(file)).unwrap();
        Chart {
            resource: json("files/crd.json")["spec"].take(),
            schema: json("values.schema.json"),
            values: keys(&read("values.yaml")),
        }
    }

    pub fn versions(&self) -> impl Iterator<Item = &Value> {
        elements(&self.resource["versions"]).filter(|version| version["served"] == true)
    }

    pub fn list(&self, listing: &mut Listing) {
        // Users need not give a required value that has a default.
        let mut schema = self.schema.clone();
        for key in &self.values {
            let (name, parents) = key.path.split_last().unwrap();
            let parent = String::from_iter(parents.iter().map(|name| format!("/properties/{name}")));
            if let Some(Value::Array(required)) = schema.pointer_mut(&format!("{parent}/required")) {
                required.retain(|field| field != name);
            }
        }
        Schema::of(&schema).list("chart $", Direction::Input, listing);

        let names = &self.resource["names"];
        let kind = format!("resource {}", text(&names["kind"]));
        listing.add(format!(
            "{kind}: {} in {}",
            text(&self.resource["scope"]),
            text(&self.resource["group"])
        ));
        for name in elements(&names["shortNames"]).chain([&names["singular"], &names["plural"]]) {
            listing.add(format!("{kind} name {}", text(name)));
        }
        for version in self.versions() {
            let item = format!("{kind} {}", text(&version["name"]));
            let mut schema = version["schema"]["openAPIV3Schema"].clone();
            let status = schema["properties"]["status"].take();
            Schema::of(&schema).list(&format!("{item} $"), Direction::Input, listing);
            Schema::of(&status).list(&format!("{item} $.status"), Direction::Output, listing);
            for column in elements(&version["additionalPrinterColumns"]) {
                listing.add(format!(
                    "{item} column {}: {}",
                    text(&column["name"]),
                    text(&column["type"])
                ));
            }
        }
    }
}

/// Parses the subset of YAML that `values.yaml` uses. A YAML library would drop the comments.
fn keys(yaml: &str) -> Vec<Key> {
    let (mut keys, mut path, mut comment) = (Vec::<Key>::new(), Vec::new(), String::new());
    for line in yaml.lines().filter(|line| !line.is_empty()) {
        let content = line.trim_start();
        if let Some(text) = content.strip_prefix('#') {
            comment += text;
        } else if let Some(element) = content.strip_prefix("- ") {
            let list = &mut keys.last_mut().unwrap().default;
            *list = match list.strip_suffix(']') {
                Some(earlier) => format!("{earlier}, {element}]"),
                None => format!("[{element}]"),
            };
        } else {
            let (name, default) = content
                .split_once(':')
                .unwrap_or_else(|| panic!("unknown syntax in values.yaml: {line}"));
            path.truncate((line.len() - content.len()) / 2);
            path.push(name.to_owned());
            keys.push(Key {
                path: path.clone(),
                default: default.trim().to_owned(),
                comment: std::mem::take(&mut comment),
            });
        }
    }
    keys
}
