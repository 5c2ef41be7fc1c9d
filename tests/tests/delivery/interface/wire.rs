//! gRPC routes, message fields and enum values, from the `.proto` files that the build compiles.

use super::build::{Build, entries};
use super::listing::Listing;

pub fn list(build: &Build, listing: &mut Listing) {
    for file in entries(&build.source.join("proto/proto/pg_quorum/v1")) {
        list_file(&std::fs::read_to_string(file).unwrap(), listing);
    }
}

/// Panics on syntax that it does not know, so that nothing is left out unnoticed.
fn list_file(text: &str, listing: &mut Listing) {
    let code = Vec::from_iter(text.lines().filter_map(|line| line.split("//").next())).join(" ");
    let (mut package, mut scopes) = ("", Vec::new());
    for statement in code.trim_end().split_inclusive([';', '{', '}']) {
        let (body, end) = statement.split_at(statement.len() - 1);
        let words: Vec<&str> = body.split_whitespace().collect();
        let scope = scopes.join(".");
        match (words.as_slice(), end) {
            (["syntax" | "import" | "reserved", ..], ";") => {}
            (["package", name], ";") => package = name,
            (["service" | "message" | "enum" | "oneof", name], "{") => scopes.push(*name),
            ([], "}") => scopes.truncate(scopes.len() - 1),
            (["rpc", signature @ ..], ";") => {
                listing.add(format!("route /{package}.{scope}/{}", signature.join(" ")))
            }
            ([name, "=", number], ";") => listing.add(format!("wire {scope}.{name} = {number}")),
            ([kind @ .., name, "=", number], ";") => {
                listing.add(format!("wire {scope}.{name} = {number}: {}", kind.join(" ")))
            }
            _ => panic!("unknown syntax in a .proto file: {statement}"),
        }
    }
}
