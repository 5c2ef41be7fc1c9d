//! The role for applications.

use api::AccessDetails;
use pg_quorum_tests::service::Service;

use super::{assert_refused, password};

fn owner(service: &Service, arguments: &[&str]) -> String {
    service
        .database::<AccessDetails>(arguments)
        .owner_uri
        .expect("the role's URI")
}

#[test]
fn the_owner_has_its_database_and_no_way_to_the_machine() {
    let service = Service::start("isolation-owner");
    let first = owner(&service, &["create", "shop"]);
    service.psql(
        &first,
        "CREATE TABLE t AS SELECT 1; CREATE SCHEMA s; CREATE EXTENSION pgcrypto",
    );
    for statement in [
        "SELECT pg_read_file('../volume.token')",
        "COPY t TO PROGRAM 'true'",
        "GRANT pg_execute_server_program TO owner",
        "ALTER ROLE app PASSWORD 'x'",
        "SET ROLE app",
        "CREATE EXTENSION dblink",
    ] {
        assert_refused(&service, &first, statement, "ERROR");
    }

    let superuser = service
        .database::<AccessDetails>(&["reset-password", "shop"])
        .access
        .uri;
    assert_eq!(service.psql(&first, "TABLE t"), "1");
    let second = owner(&service, &["reset-password", "shop", "--owner"]);
    let of_branch = owner(&service, &["branch", "shop", "copy"]);
    assert_eq!(
        [&superuser, &second, &of_branch].map(|uri| service.psql(uri, "TABLE t")),
        ["1"; 3]
    );
    for wrong in [first, of_branch.replace(password(&of_branch), password(&second))] {
        assert_refused(&service, &wrong, "SELECT", "password authentication failed");
    }
    service.run(&["restore", "shop", "--from=copy", "--yes"]);
    assert_eq!(owner(&service, &["uri", "shop"]), second);
    assert_eq!(service.psql(&second, "TABLE t"), "1");
}
