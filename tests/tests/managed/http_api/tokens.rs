//! Tokens, other origins and TLS.

use std::fs;

use deployment::capture;
use pg_quorum_tests::service::{Options, Service};
use serde_json::Value;

use super::http::{Http, token_in};

const CREATE: &str = r#"{"name": "shop"}"#;

#[test]
fn without_its_token_a_route_gives_and_changes_nothing() {
    let service = Service::start("api-tokens");
    every_route_needs_its_own_token(&service);
    another_origin_gets_no_permission(&service);
    assert_eq!(Http::admin(&service).get("/v1/databases").body, "[]");
    a_replaced_token_stops_working(&service);
}

fn every_route_needs_its_own_token(service: &Service) {
    let http = Http::anonymous(service);
    let admin = token_in(&service.supervisor.admin_token_file());
    let gateway = token_in(&service.supervisor.gateway_token_file());
    let description: Value = serde_json::from_str(&http.get("/v1/openapi.json").body).unwrap();
    let paths = description["paths"].as_object().unwrap();
    assert!(paths.contains_key("/v1/databases/{name}/access"));
    let unknown = ["/v1/other", "/v1/gateway/../databases", "//v1/databases"];
    for path in paths.keys().map(String::as_str).chain(unknown) {
        let is_for_gateways = paths.contains_key(path) && path.starts_with("/v1/gateway/");
        let (right, other) = if is_for_gateways {
            (&gateway, &admin)
        } else {
            (&admin, &gateway)
        };
        let clients = [
            Http::anonymous(service),
            http.bearer(""),
            http.bearer(other),
            http.bearer(&right[..right.len() - 1]),
            http.bearer(&format!("{right}0")),
            http.with(&format!("Cookie: token={right}")),
        ];
        for method in ["GET", "POST", "PATCH", "DELETE"] {
            let request = format!("{method} {}", path.replace(['{', '}'], ""));
            for client in &clients {
                assert!(!client.send(&request, CREATE).problem(401).contains(other));
            }
        }
    }
    assert_eq!(http.bearer(&gateway).get("/v1/gateway/routes").status, 200);
    for log in service.logs() {
        let log = fs::read_to_string(log).unwrap();
        assert!(!log.contains(&admin) && !log.contains(&gateway));
    }
}

fn another_origin_gets_no_permission(service: &Service) {
    const ORIGIN: &str = "Origin: https://other.invalid";
    let page = Http::anonymous(service).with(ORIGIN);
    let preflight = page.with("Access-Control-Request-Method: POST");
    let responses = [
        (401, preflight.send("OPTIONS /v1/databases", "")),
        (
            401,
            page.with("Content-Type: text/plain")
                .send("POST /v1/databases", CREATE),
        ),
        (200, page.get("/")),
        (200, Http::admin(service).with(ORIGIN).get("/v1/databases")),
    ];
    for (status, response) in responses {
        let head = response.head;
        assert_eq!(response.status, status, "{head}");
        assert!(
            !head.contains("access-control-") && !head.contains("set-cookie"),
            "{head}"
        );
        assert!(
            head.contains("frame-ancestors 'none'") && head.contains("no-store"),
            "{head}"
        );
    }
}

fn a_replaced_token_stops_working(service: &Service) {
    let (http, file) = (Http::anonymous(service), service.supervisor.admin_token_file());
    let old = token_in(&file);
    let statuses = || {
        [old.as_str(), "a-new-and-long-token", ""].map(|token| http.bearer(token).get("/v1/databases").status)
    };
    fs::write(&file, "\u{feff}a-new-and-long-token\r\n").unwrap();
    assert_eq!(statuses(), [401, 200, 401]);
    fs::write(&file, "x").unwrap();
    assert!(
        http.bearer("x")
            .get("/v1/databases")
            .problem(401)
            .contains("at least 16")
    );
    fs::write(&file, "\n").unwrap();
    assert_eq!(statuses(), [401; 3]);
    fs::remove_file(&file).unwrap();
    assert_eq!(statuses(), [401; 3]);
}

#[test]
fn https_uses_a_replaced_certificate_without_a_restart() {
    let mut service = Service::nodes_only("api-tls", Options::default());
    let root = service.directory().to_owned();
    service.options.supervisor_flags = vec![
        format!("--tls-cert={}/api.pem", root.display()),
        format!("--tls-key={}/api.key", root.display()),
    ];
    let run = |line: String| capture(service.quorumctl().current_dir(&root).args(line.split(' ')));
    let issue = |authority: &str| {
        run(format!("pki init --dir {authority}")).unwrap();
        run(format!("pki node --dir {authority} --name api --host 127.0.0.1")).unwrap();
        for file in ["api.pem", "api.key"] {
            fs::rename(root.join(authority).join(file), root.join(file)).unwrap();
        }
    };
    let address = service.supervisor.process().address();
    let list = |authority: &str| {
        run(format!(
            "database list --supervisor https://{address} --supervisor-ca {authority}/ca.pem"
        ))
    };
    issue("first");
    service.start_supervisor();
    list("first").unwrap();
    assert!(service.refused(&["list"]).contains("no valid answer"));
    issue("second");
    list("second").unwrap();
    assert!(list("first").unwrap_err().to_string().contains("certificate"));
}
