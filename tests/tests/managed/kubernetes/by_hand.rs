//! A cluster for trying the chart by hand. After `cargo xtask test kubernetes` has installed and built everything, run as root:
//!
//! ```sh
//! cargo test --release --workspace --test managed -- --ignored --nocapture by_hand
//! ```

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use deployment::target_directory;
use pg_quorum_tests::kubernetes::{ControlPlane, enter_command, isolated};

use crate::kubernetes::kubelet::Kubelet;

#[test]
#[ignore = "runs until its script is removed"]
fn keep_an_empty_cluster() {
    isolated(|| {
        let plane = ControlPlane::start("kubernetes");
        let kubelet = Kubelet::start(&plane);
        assert_eq!(
            plane.kubectl(&["get", "nodes", "--output=name"]).lines().count(),
            3
        );
        let quote = |(name, value): (&str, String)| format!("{name}='{}'", value.replace('\'', r"'\''"));
        let variables = plane.environment().map(quote).join(" ");
        let script = target_directory().join("in-cluster");
        fs::write(
            &script,
            format!("#!/bin/sh\nexec {} {variables} \"$@\"\n", enter_command()),
        )
        .expect("write the script");
        fs::set_permissions(&script, Permissions::from_mode(0o700)).expect("make the script executable");
        println!(
            "The cluster has the zones az1, az2 and az3. For a shell with kubectl, helm, psql and quorumctl, run:\n\n    \
             {} bash\n\n\
             Names of Services resolve there, so a Secret's URI works without a port-forward. A new pod runs the newest build.\n\
             Logs, also of deleted pods, are in {}/logs. Remove the script to end the cluster.",
            script.display(),
            plane.directory().display(),
        );
        while script.exists() {
            std::thread::sleep(Duration::from_secs(1));
        }
        kubelet.stop();
    });
}
