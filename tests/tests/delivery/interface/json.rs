//! The keys that `quorumctl --json` prints, with the types of their values.

use std::process::Output;

use serde_json::Value;

use super::listing::Listing;

/// The ends of the paths whose values depend on timing, on the machine or on the version of PostgreSQL.
/// Only their keys are listed. The OpenAPI document has the types for databases.
const VARYING: &[&str] = &[
    ".awake_reasons",
    ".computes",
    ".layout",
    ".lines",
    ".parameters",
    ".pending_restart",
    "volume split $.shares[].serving",
    ".problem",
    ".storage_bytes",
    ".verified_at",
];

pub fn list(title: &str, output: &Output, listing: &mut Listing) {
    let value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{title}: {error}\n{}", String::from_utf8_lossy(&output.stderr)));
    list_value(&format!("json {title} $"), &value, listing);
}

fn list_value(path: &str, value: &Value, listing: &mut Listing) {
    match value {
        _ if VARYING.iter().any(|end| path.ends_with(end)) => listing.add(path.to_owned()),
        Value::Array(_) if path.ends_with(".warnings") => listing.add(format!("{path}: array")),
        Value::Null => listing.add(path.to_owned()),
        Value::Bool(_) => listing.add(format!("{path}: boolean")),
        Value::Number(_) => listing.add(format!("{path}: number")),
        Value::String(_) => listing.add(format!("{path}: string")),
        Value::Array(elements) => {
            listing.add(format!("{path}: array"));
            for element in elements {
                list_value(&format!("{path}[]"), element, listing);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                list_value(&format!("{path}.{key}"), member, listing);
            }
        }
    }
}
