//! The HTTP API, from the OpenAPI document of a running supervisor. Generated clients use its names of operations and types.

use serde_json::Value;

use super::listing::Listing;
use super::schema::{Direction, Schema, elements, members, text};

/// Returns each operation with its route, such as `GET /v1/doctor`.
pub fn operations(document: &Value) -> impl Iterator<Item = (String, &Value)> {
    members(&document["paths"])
        .into_iter()
        .flat_map(|(path, methods)| {
            members(methods)
                .into_iter()
                .map(move |(method, operation)| (format!("{} {path}", method.to_uppercase()), operation))
        })
}

/// Returns the body of a request or a response.
pub fn body<'a>(document: &'a Value, message: &'a Value) -> Option<Schema<'a>> {
    let node = message["content"]["application/json"].get("schema")?;
    Some(Schema::of(document).at(node))
}

/// Returns the names of the tokens that an operation accepts.
pub fn tokens<'a>(document: &'a Value, operation: &'a Value) -> impl Iterator<Item = &'a String> {
    elements(operation.get("security").unwrap_or(&document["security"]))
        .flat_map(members)
        .map(|(name, _)| name)
}

pub fn list(document: &Value, listing: &mut Listing) {
    for (route, operation) in operations(document) {
        let item = format!("api {route}");
        listing.add(format!("{item}: {}", text(&operation["operationId"])));
        tokens(document, operation).for_each(|name| listing.add(format!("{item} token {name}")));
        let parameters = elements(&operation["parameters"]).map(|parameter| {
            let name = format!("{} {}", text(&parameter["in"]), text(&parameter["name"]));
            (name, parameter, Schema::of(document).at(&parameter["schema"]))
        });
        let request = &operation["requestBody"];
        let request = body(document, request).map(|schema| ("body".to_owned(), request, schema));
        for (name, input, schema) in parameters.chain(request) {
            schema.list(&format!("{item} {name}"), Direction::Input, listing);
            if input["required"] == true {
                listing.require(&item, &name);
            }
        }
        for (status, response) in members(&operation["responses"]) {
            let item = format!("{item} status {status}");
            match body(document, response) {
                Some(schema) => schema.list(&item, Direction::Output, listing),
                None => listing.add(item),
            }
        }
    }
}
