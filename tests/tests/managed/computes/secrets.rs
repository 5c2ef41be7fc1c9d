//! Keys and passwords.

use std::fs;

use pg_quorum_tests::service::Service;

use crate::computes::{NAME, log};

/// The database must have `log_statement = all`.
pub fn no_log_has_a_password(service: &Service, uri: &str) {
    let of_replicas = service.psql(uri, "SELECT pg_read_file('../pgpass')");
    let passwords =
        [uri.split('@').next().unwrap(), &of_replicas].map(|text| text.rsplit(':').next().unwrap());
    assert!(log(service).contains("statement: SHOW"));
    for path in service.logs() {
        let text = fs::read_to_string(&path).unwrap();
        for unwanted in passwords.iter().chain(&["SCRAM-SHA-256$", "pg_quorum.activity"]) {
            assert!(!text.contains(unwanted), "{} has {unwanted}", path.display());
        }
    }
}

pub fn a_superuser_reaches_neither_keys_nor_environment(service: &Service, uri: &str) {
    let agent = crate::computes::failures::agent_of(&service.writer(NAME));
    let environment = fs::read_to_string(format!("/proc/{agent}/environ")).unwrap();
    let names = Vec::from_iter(
        environment
            .split('\0')
            .filter_map(|entry| Some(entry.split_once('=')?.0)),
    );
    assert_eq!(names, ["HOME", "LANG", "PATH"]);
    if service.supervisor.compute_account.is_caller() {
        return assert!(
            service
                .show(NAME)
                .warnings
                .iter()
                .any(|text| text.contains("can read its keys"))
        );
    }
    let pki = service.cluster.layout.pki();
    for key in [
        pki.join("ca.key"),
        pki.join("token.key"),
        service.supervisor.admin_token_file(),
    ] {
        let refusal = service
            .try_psql(uri, &format!("SELECT length(pg_read_file('{}'))", key.display()))
            .unwrap_err();
        assert!(refusal.contains("Permission denied"), "{refusal}");
    }
}

mod long {
    use pg_quorum_tests::service::{Options, flags};

    use super::*;

    #[test]
    fn a_supervisor_refuses_root_and_the_owner_of_the_authority_as_the_computes_account() {
        let service = Service::nodes_only("computes-account", Options::default());
        for (account, expected) in [
            ("root", "do not run as root"),
            ("postgres", "can read"),
            ("no-such-user", "cannot find"),
        ] {
            assert!(
                service
                    .supervisor
                    .start(&flags(&["--compute-user", account]))
                    .is_err()
            );
            let log = fs::read_to_string(service.supervisor.process().log()).unwrap();
            assert!(log.contains(expected), "{log}");
        }
    }
}
