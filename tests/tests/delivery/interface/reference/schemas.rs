//! The pages of the HTTP API, the resource `Database` and the chart's values.

use serde_json::Value;

use super::page::{Page, code, code_list, prose, sentence};
use crate::interface::chart::Chart;
use crate::interface::openapi::{body, operations, tokens};
use crate::interface::schema::{Schema, elements, members, text};

const FIELDS: [&str; 5] = ["field", "type", "required", "default", "description"];

pub fn api(document: &Value) -> Page {
    let mut page = Page::new("api", "HTTP API", "the supervisor's `/v1/openapi.json`");
    page.add("Bodies are JSON. Each request has a token in the header `Authorization: Bearer TOKEN`. For examples, see\n[using the API](../databases/api.md).");
    let is_common = |(status, response): &(&String, &Value)| {
        operations(document).all(|(_, operation)| operation["responses"][status] == **response)
    };
    let body_type = |message| match body(document, message) {
        Some(schema) => type_of(schema),
        None if message["content"]["application/octet-stream"].is_object() => "bytes".to_owned(),
        None => "no body".to_owned(),
    };
    let mut errors = Vec::new();
    page.add("## Routes");
    for (route, operation) in operations(document) {
        page.add(format!("### {route}"));
        page.add(prose(&text(&operation["summary"])));
        page.add(prose(&text(&operation["description"])));
        let files = tokens(document, operation).map(|name| format!("{name}.token"));
        let created = match operation["security"][0]["admin"][0].as_str() {
            Some(role) => format!(", or one with the role `{role}`"),
            None if operation.get("security").is_none() => {
                ", or one with the role `admin` for all databases".to_owned()
            }
            None => String::new(),
        };
        let mut facts = vec![format!("- Token: {}{created}", code_list(files))];
        if let Some(request) = operation.get("requestBody") {
            let label = if request["required"] == true {
                "Body"
            } else {
                "Optional body"
            };
            facts.push(format!("- {label}: {}", body_type(request)));
        }
        let own;
        (errors, own) = members(&operation["responses"]).into_iter().partition(is_common);
        facts.extend(
            own.into_iter()
                .map(|(status, response)| format!("- Status {status}: {}", body_type(response))),
        );
        page.add(facts.join("\n"));
        let parameters = elements(&operation["parameters"]).map(|parameter| {
            let schema = Schema::of(document).at(&parameter["schema"]);
            let [name, kind, required, default, _] =
                row(&text(&parameter["name"]), schema, parameter["required"] == true);
            [
                name,
                text(&parameter["in"]),
                kind,
                required,
                default,
                prose(&text(&parameter["description"])),
            ]
        });
        page.table(
            ["parameter", "in", "type", "required", "default", "description"],
            parameters,
        );
    }
    page.add("## Errors\n\nAll routes share these statuses.");
    let errors = errors.into_iter().map(|(status, response)| {
        [
            status.clone(),
            body_type(response),
            prose(&text(&response["description"])),
        ]
    });
    page.table(["status", "body", "meaning"], errors);
    page.add("## Types");
    for (name, node) in members(&document["components"]["schemas"]) {
        // The prefix keeps the anchor of the type `Routes` apart from that of the section.
        add_type(
            &mut page,
            &format!("### Type {name}"),
            Schema::of(document).at(node),
        );
    }
    page
}

pub fn resource(chart: &Chart) -> Page {
    let mut page = Page::new(
        "resource",
        "The Database resource",
        "the chart's `files/crd.json`",
    );
    let names = &chart.resource["names"];
    for version in chart.versions() {
        let schema = Schema::of(&version["schema"]["openAPIV3Schema"]);
        page.add(format!(
            "```yaml\napiVersion: {}/{}\nkind: {}\n```",
            text(&chart.resource["group"]),
            text(&version["name"]),
            text(&names["kind"])
        ));
        page.add(description(schema));
        let aliases = [&names["plural"], &names["singular"]]
            .into_iter()
            .chain(elements(&names["shortNames"]));
        page.add(format!(
            "Its names for `kubectl` are {}. For examples, see [Kubernetes](../install/kubernetes.md).",
            code_list(aliases.map(text))
        ));
        for (name, part) in schema.fields() {
            add_type(&mut page, &format!("## {name}"), part);
        }
        page.add("## Validation\n\nKubernetes refuses an invalid resource with these messages.");
        let fields = fields(schema, "")
            .into_iter()
            .map(|(path, field, _)| (code(path), field));
        let rules = [("the resource".to_owned(), schema)]
            .into_iter()
            .chain(fields)
            .flat_map(|(path, field)| {
                let parts = [field]
                    .into_iter()
                    .chain(field.content().map(|(_, content)| content));
                let rules = parts.flat_map(|part| elements(part.get("x-kubernetes-validations")));
                rules.map(move |rule| [path.clone(), code(text(&rule["message"]))])
            });
        page.table(["field", "message"], rules);
        page.add("## Columns of kubectl get");
        let columns = elements(&version["additionalPrinterColumns"]).map(|column| {
            [
                text(&column["name"]),
                code(text(&column["jsonPath"])),
                yes_if(column["priority"] != 0),
            ]
        });
        page.table(["column", "source", "only with `-o wide`"], columns);
    }
    page
}

pub fn chart(chart: &Chart) -> Page {
    let mut page = Page::new(
        "chart",
        "Helm chart values",
        "`values.yaml` and `values.schema.json`",
    );
    page.add("To install the chart, see [Kubernetes](../install/kubernetes.md).");
    let fields = fields(Schema::of(&chart.schema), "");
    let mut sections = vec![("General", "", Vec::new())];
    for key in &chart.values {
        let path = key.path.join(".");
        let schema = fields.iter().find(|field| field.0 == path).map(|field| field.1);
        let mut comment = sentence(&key.comment);
        let names = code_list(schema.into_iter().flat_map(Schema::fields).map(|(name, _)| name));
        if key.default == "{}" && !names.is_empty() {
            comment += &format!(" Keys: {names}.");
        }
        let row = [
            code(path),
            schema.map(type_of).unwrap_or_default(),
            code(&key.default),
            comment,
        ];
        match (key.path.as_slice(), key.default.as_str()) {
            ([name], "") => sections.push((name, &key.comment, Vec::new())),
            ([_], _) => sections[0].2.push(row),
            (_, "") if key.comment.is_empty() => {}
            _ => sections.last_mut().unwrap().2.push(row),
        }
    }
    for (title, comment, rows) in sections {
        page.add(format!("## {title}"));
        page.add(sentence(comment));
        page.table(["value", "type", "default", "description"], rows);
    }
    page
}

fn add_type(page: &mut Page, heading: &str, schema: Schema<'_>) {
    page.add(heading);
    page.add(description(schema));
    let fields = fields(schema, "");
    if fields.is_empty() {
        page.add(format!("Values: {}.", type_of(schema)));
    }
    if let Some(pattern) = schema.get("pattern").as_str() {
        page.add(format!("Pattern: `{pattern}`"));
    }
    page.table(
        FIELDS,
        fields
            .into_iter()
            .map(|(path, field, is_required)| row(&path, field, is_required)),
    );
}

/// Returns all nested fields with their paths, and whether their parents require them.
fn fields<'a>(schema: Schema<'a>, prefix: &str) -> Vec<(String, Schema<'a>, bool)> {
    let mut all = Vec::new();
    for (name, field) in schema.fields() {
        let is_required = elements(schema.get("required")).any(|required| required == name);
        all.push((format!("{prefix}{name}"), field, is_required));
        let (suffix, nested) = field.content().unwrap_or(("", field));
        all.extend(fields(nested, &format!("{prefix}{name}{suffix}.")));
    }
    all
}

fn row(path: &str, field: Schema<'_>, is_required: bool) -> [String; 5] {
    let required = match path.rsplit_once('.') {
        Some((parent, _)) if is_required => format!("in `{parent}`"),
        _ => yes_if(is_required),
    };
    // An object's default only repeats those of its fields.
    let default = Some(field.get("default")).filter(|default| !default.is_object());
    [
        code(path),
        type_of(field),
        required,
        code(default.map(text).unwrap_or_default()),
        description(field),
    ]
}

fn yes_if(condition: bool) -> String {
    if condition { "yes" } else { "" }.to_owned()
}

fn description(schema: Schema<'_>) -> String {
    prose(&text(schema.get("description")))
}

fn type_of(schema: Schema<'_>) -> String {
    let values = code_list(elements(schema.get("enum")).map(text));
    let mut name = match (schema.component(), schema.content()) {
        (Some(name), _) => format!("[{name}](#type-{})", name.to_lowercase()),
        (_, Some(("[]", content))) => format!("array of {}", type_of(content)),
        (_, Some((_, content))) => format!("map of {}", type_of(content)),
        _ if values.is_empty() => schema.types().join(" or "),
        _ => values,
    };
    if let (Some(min), Some(max)) = (
        schema.get("minimum").as_number(),
        schema.get("maximum").as_number(),
    ) {
        let [min, max] = [min, max].map(|bound| bound.to_string().trim_end_matches(".0").to_owned());
        name += &format!(" ({min} to {max})");
    } else if let Some(max) = schema.get("maxLength").as_number() {
        name += &format!(" (up to {max} characters)");
    } else if let ("string", Some(format)) = (name.as_str(), schema.get("format").as_str()) {
        name += &format!(" ({format})");
    }
    if schema.is_nullable() {
        name += " or null";
    }
    name
}
