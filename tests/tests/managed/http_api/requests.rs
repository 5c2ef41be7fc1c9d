//! Bad requests from the administrator.

use pg_quorum_tests::service::Service;
use serde_json::json;

use super::http::{Http, Response};

const CREATE: &str = "POST /v1/databases";

#[test]
fn a_bad_request_gets_a_problem_and_creates_nothing() {
    let service = Service::start("api-requests");
    let http = Http::admin(&service);
    odd_names_are_refused(&http);
    errors_name_the_field_but_quote_no_value(&http);
    large_requests_are_refused(&http);
    for (shares, expected) in [(2, "need an archive"), (4, "4 nodes in each")] {
        let body = json!({"name": "a", "shares": shares}).to_string();
        assert!(http.send(CREATE, &body).problem(409).contains(expected));
    }
    http.get("/v1/other").problem(404);
    http.get("/v1/databases/absent").problem(404);
    http.send("PUT /v1/databases", "").problem(405);
    for lines in ["0", "10001", "-1", "many"] {
        http.get(&format!("/v1/databases/shop/logs?lines={lines}"))
            .problem(400);
    }
    assert_eq!(http.get("/v1/databases").body, "[]");
}

fn odd_names_are_refused(http: &Http) {
    let (long, uuid) = ("x".repeat(41), uuid::Uuid::nil().to_string());
    for name in [
        "..", "a/b", "a.b", "a b", "a'b", "<b>", "a\n", "a\0", "-a", "Shop", "café", "a-ro", &long, &uuid,
    ] {
        let encoded = String::from_iter(name.bytes().map(|byte| format!("%{byte:02x}")));
        let in_body = http.send(CREATE, &json!({ "name": name }).to_string());
        for response in [in_body, http.get(&format!("/v1/databases/{encoded}"))] {
            assert!(
                response.problem(400).contains("invalid database name"),
                "{name:?}"
            );
        }
    }
    http.get("/v1/databases/%ff").problem(400);
}

fn errors_name_the_field_but_quote_no_value(http: &Http) {
    let cases = [
        ("", "missing field `name`"),
        (r#"["secret"]"#, "JSON object"),
        (r#"{"name": "secret"#, "EOF"),
        (
            r#"{"name": "a", "password": "secret"}"#,
            "unknown field `password`",
        ),
        (r#"{"name": "a", "policy": {"cpu": "secret"}}"#, "policy.cpu"),
        (
            r#"{"name": "a", "policy": {"cpu": {"min": 2, "max": 1}}}"#,
            "min <= max",
        ),
        (r#"{"name": "a", "policy": {"cpu": [2, 1]}}"#, "min <= max"),
        (r#"{"name": "a", "locale": []}"#, "locale: expected an object"),
        (r#"{"name": "a", "quota_bytes": 500}"#, "invalid quota"),
        (r#"{"name": "a", "shares": 3}"#, "1, 2, 4, 8 or 16"),
    ];
    for (body, expected) in cases {
        let message = http.send(CREATE, body).problem(400);
        assert!(
            message.contains(expected) && !message.contains("secret"),
            "{message}"
        );
    }
}

fn large_requests_are_refused(http: &Http) {
    let large = " ".repeat((1 << 20) + 1);
    http.send(CREATE, &large[1..]).problem(400);
    http.send(CREATE, &large).problem(413);
    Response::read(http.with("Content-Length: 9999999999").begin(CREATE, "")).problem(413);
    let chunk = format!("{:x}\r\n{large}\r\n0\r\n\r\n", large.len());
    Response::read(http.with("Transfer-Encoding: chunked").begin(CREATE, &chunk)).problem(413);
    assert_eq!(http.with(&format!("Padding: {large}")).get("/").status, 431);
}
