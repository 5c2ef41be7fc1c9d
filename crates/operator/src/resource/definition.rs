//! The CustomResourceDefinition: the derived schema, the rules for names, and the columns of `kubectl get`.

use kube::CustomResourceExt;
use serde_json::json;

use super::Database;
use super::values::rule;

/// Name, type, path and priority. Only `-o wide` shows the priority 1.
const COLUMNS: [(&str, &str, &str, u8); 13] = [
    ("State", "string", ".status.state", 0),
    (
        "Ready",
        "string",
        r#".status.conditions[?(@.type=="Ready")].status"#,
        0,
    ),
    (
        "Spec",
        "string",
        r#".status.conditions[?(@.type=="Applied")].reason"#,
        0,
    ),
    ("Postgres", "integer", ".status.postgres", 0),
    ("Writer", "string", ".status.writer", 0),
    ("Replicas", "integer", ".status.replicas", 0),
    ("Age", "date", ".metadata.creationTimestamp", 0),
    ("Source", "string", ".spec.source.database", 1),
    ("Deletion", "string", ".spec.deletionPolicy", 1),
    ("Shares", "integer", ".status.shares", 1),
    ("Quota", "string", ".status.quota", 1),
    ("Volume", "string", ".status.volume", 1),
    (
        "Message",
        "string",
        r#".status.conditions[?(@.status!="True")].message"#,
        1,
    ),
];

/// Returns the definition as JSON.
pub fn definition() -> String {
    let mut definition = json!(Database::crd());
    let version = &mut definition["spec"]["versions"][0];
    version["additionalPrinterColumns"] = json!(COLUMNS.map(
        |(name, kind, path, priority)| json!({"name": name, "type": kind, "jsonPath": path, "priority": priority})
    ));
    let schema = &mut version["schema"]["openAPIV3Schema"];
    schema["required"] = json!([]);
    schema["properties"]["metadata"] =
        json!({"type": "object", "properties": {"name": {"type": "string", "maxLength": 40}}});
    schema["x-kubernetes-validations"] = json!([
        rule(
            "!self.metadata.name.contains('.')",
            "invalid name: expected lower-case letters, digits or inner '-'"
        ),
        rule(
            "!self.metadata.name.endsWith('-ro')",
            "invalid name: the suffix -ro is reserved for readers"
        ),
        rule(
            "!self.metadata.name.matches('^[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$')",
            "invalid name: expected a name that is not a UUID"
        ),
        rule(
            "!has(self.spec.source) || self.spec.source.database != self.metadata.name",
            "invalid source: a database cannot be a copy of itself"
        ),
    ]);
    format!("{definition:#}\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_chart_has_the_current_definition() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../packaging/helm/pg-quorum/files/crd.json"
        );
        let is_current = std::fs::read_to_string(path).unwrap() == super::definition();
        assert!(is_current, "run: quorum-operator crd > {path}");
    }
}
