//! A container's environment variables, and the objects that they and its volumes refer to.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use pg_quorum_tests::kubernetes::{API_SERVICE, HOST, decode_base64, list, text};
use serde_json::{Map, Value};

use super::pod::Pod;

pub type Environment = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Secret,
    ConfigMap,
}

impl Source {
    pub fn decode(self, value: &Value) -> Vec<u8> {
        match self {
            Source::Secret => decode_base64(text(value)),
            Source::ConfigMap => text(value).into(),
        }
    }
}

impl Pod<'_> {
    /// Returns the encoded values of the object that a reference names.
    pub fn data(&self, source: Source, reference: &Value) -> Result<Map<String, Value>> {
        let name = text(reference.get("secretName").unwrap_or(&reference["name"]));
        let objects = match source {
            Source::Secret => self.kubelet.secrets.lock(),
            Source::ConfigMap => self.kubelet.config_maps.lock(),
        };
        let object = objects.get(&(self.namespace.clone(), name.to_owned()));
        ensure!(
            object.is_some() || reference["optional"] == true,
            "{source:?} {name} not found"
        );
        Ok(object
            .and_then(|object| object["data"].as_object().cloned())
            .unwrap_or_default())
    }

    /// Returns a value of the downward API.
    pub fn field(&self, selector: &Value) -> Result<String> {
        let path = text(&selector["fieldRef"]["fieldPath"]);
        let value = match (path, path.split_once('.')) {
            ("status.podIP", _) => &self.address,
            ("status.hostIP", _) => HOST,
            (_, Some((part, field))) => match field.split_once("['") {
                Some((map, key)) => text(&self.object[part][map][key.trim_end_matches("']")]),
                None => self.object[part][field]
                    .as_str()
                    .with_context(|| format!("unsupported field {path}"))?,
            },
            _ => bail!("unsupported selector {selector}"),
        };
        Ok(value.to_owned())
    }

    pub fn environment(&self, container: &Value) -> Result<Environment> {
        let given = [
            ("PATH", "/usr/sbin:/usr/bin"),
            ("HOSTNAME", &self.name),
            ("KUBERNETES_SERVICE_HOST", API_SERVICE),
            ("KUBERNETES_SERVICE_PORT", "443"),
        ];
        let mut environment =
            Environment::from(given.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for all in list(&container["envFrom"]) {
            let (source, reference) = match all.get("secretRef") {
                Some(reference) => (Source::Secret, reference),
                None => (Source::ConfigMap, &all["configMapRef"]),
            };
            for (key, value) in self.data(source, reference)? {
                environment.insert(
                    format!("{}{key}", text(&all["prefix"])),
                    String::from_utf8(source.decode(&value))?,
                );
            }
        }
        for variable in list(&container["env"]) {
            let value = match variable.get("valueFrom") {
                Some(selector) => self.select(selector)?,
                None => Some(expand(text(&variable["value"]), &environment)),
            };
            environment.extend(value.map(|value| (text(&variable["name"]).to_owned(), value)));
        }
        Ok(environment)
    }

    fn select(&self, selector: &Value) -> Result<Option<String>> {
        let (source, reference) = match (selector.get("secretKeyRef"), selector.get("configMapKeyRef")) {
            (Some(reference), _) => (Source::Secret, reference),
            (_, Some(reference)) => (Source::ConfigMap, reference),
            _ => return self.field(selector).map(Some),
        };
        let value = self.data(source, reference)?.remove(text(&reference["key"]));
        ensure!(
            value.is_some() || reference["optional"] == true,
            "key not found: {reference}"
        );
        Ok(value
            .map(|value| String::from_utf8(source.decode(&value)))
            .transpose()?)
    }
}

/// Replaces `$(NAME)` with the variable's value if it has one, and `$$` with `$`.
pub fn expand(template: &str, environment: &Environment) -> String {
    let replace =
        |part: String, (name, value): (&String, &String)| part.replace(&format!("$({name})"), value);
    let parts = template
        .split("$$")
        .map(|part| environment.iter().fold(part.to_owned(), replace));
    Vec::from_iter(parts).join("$")
}
