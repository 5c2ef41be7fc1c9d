//! A test's own network, mounts and processes. All of them end with the test, however it ends.

use std::process::Command;

use deployment::capture;

use super::run_with_input;

/// The address of the API server and of DNS, and the router of all pods.
pub const HOST: &str = "10.200.0.1";
/// The address of the Service `kubernetes`.
pub const API_SERVICE: &str = "10.96.0.1";
pub(super) const SERVICE_NETWORK: &str = "10.96.0.0/16";
const POD_NETWORK: &str = "10.244.0.0/16";
/// Set inside the namespaces, to the process ID that `unshare` has outside.
const OWNER_VARIABLE: &str = "PG_QUORUM_TEST_NAMESPACE_OWNER";

/// Runs the current test again in new namespaces, where it calls `test`. This needs root.
pub fn isolated(test: impl FnOnce()) {
    if owner().is_some() {
        ip(&format!(
            "link set lo up
             address add {HOST}/32 dev lo
             route add local {SERVICE_NETWORK} dev lo src {HOST}
             route add blackhole {POD_NETWORK}"
        ));
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("enable forwarding in this namespace");
        capture(Command::new("mount").args(["--mkdir", "--types=tmpfs", "tmpfs", "/run/netns"]))
            .expect("hide the machine's network namespaces");
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(test));
        // The outer process reports the result.
        std::process::exit(outcome.is_err().into());
    }
    assert!(rustix::process::getuid().is_root(), "this test needs root");
    let status = Command::new("setpriv")
        .args(["--pdeathsig=KILL", "sh", "-c"])
        .arg(format!(r#"export {OWNER_VARIABLE}=$$; exec unshare "$@""#))
        .args([
            "sh",
            "--net",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "tini",
            "--",
        ])
        .arg(std::env::args_os().next().expect("the path of this program"))
        .args(["--nocapture", "--quiet", "--include-ignored", "--exact"])
        .arg(std::thread::current().name().expect("the test's name"))
        .status();
    assert!(
        status.expect("run unshare").success(),
        "the isolated test has failed"
    );
}

/// Returns the outside process that has made the namespaces, or `None` outside of them.
pub(super) fn owner() -> Option<u32> {
    std::env::var(OWNER_VARIABLE).ok()?.parse().ok()
}

/// Returns the start of a shell command that runs a program in the namespaces, from outside.
pub fn enter_command() -> String {
    let owner = owner().expect("the test is isolated");
    format!(
        r#"nsenter --target={owner} --mount --net --pid=/proc/{owner}/ns/pid_for_children env --chdir="$PWD""#
    )
}

/// Runs commands of `ip`, one for each line.
pub fn ip(commands: &str) {
    run_with_input(Command::new("ip").args(["-batch", "-"]), commands).expect(commands);
}

/// Returns `/etc/resolv.conf` as a kubelet writes it for a pod.
pub fn resolver_configuration(namespace: &str) -> String {
    format!(
        "search {namespace}.svc.cluster.local svc.cluster.local cluster.local\nnameserver {HOST}\noptions ndots:5\n"
    )
}
