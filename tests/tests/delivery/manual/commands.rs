//! Runs the `sh` blocks of a page in one shell, as the user who has started the tests. Only `/srv` is moved.
//!
//! A command that ends with `# prints TEXT` must print exactly that.

use std::process::Command;

use deployment::{Account, run, workspace_root};
use pg_quorum_tests::kubernetes::isolated;
use pg_quorum_tests::scratch::Scratch;

/// `cargo xtask test` would start this test again, so it only lists the suites.
const PRELUDE: &str = r#"
set -euxo pipefail
cargo() { if [ "$*" = "xtask test" ]; then command cargo "$@" --list; else command cargo "$@"; fi; }
prints() { [ "$(tee -a "$HOME/printed")" = "$1" ] || { tail "$HOME/printed"; false; }; }
"#;
/// Cargo would build again with the variables that nextest sets.
const KEPT_VARIABLES: [&str; 6] = [
    "PATH",
    "CARGO_HOME",
    "CARGO_PROFILE_",
    "CARGO_TARGET_DIR",
    "RUST",
    "PG_QUORUM_",
];

#[test]
fn the_commands_of_the_readme_and_the_tutorial_work_as_written() {
    isolated(|| run_pages(&["README.md", "docs/start.md"]));
}

#[test]
fn the_demo_loses_a_data_directory_and_switches_regions_with_tls() {
    isolated(|| run_pages(&["docs/install/demo.md"]));
}

fn commands(page: &str) -> String {
    let text = std::fs::read_to_string(workspace_root().join(page)).unwrap();
    let blocks = text.split("```sh\n").skip(1);
    let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
    let script = String::from_iter(lines.map(|line| match line.split_once("# prints ") {
        Some((command, output)) => format!("{command} | prints '{output}'\n"),
        None => format!("{line}\n"),
    }));
    assert!(script.contains("cargo xtask up"), "{page} starts no deployment");
    script
}

fn run_pages(pages: &[&str]) {
    let name = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
    let as_user = |program: &str| {
        let mut command = Command::new("runuser");
        let is_kept = |variable: &str| KEPT_VARIABLES.iter().any(|kept| variable.starts_with(kept));
        command
            .env_clear()
            .envs(std::env::vars().filter(|(variable, _)| is_kept(variable)));
        command.args(["--user", &name, "--", program]);
        command
    };
    let scratch = Scratch::new(&Account::caller(), "manual");
    let home = scratch.path().join("home");
    let give =
        |path: &std::path::Path| run(Command::new("install").args(["-d", "-o", &name]).arg(path)).unwrap();
    give(&home);
    // Like /srv, the directory belongs to root, unless sudo would ask for a password, which nobody can type here.
    if name != "root" && run(as_user("sudo").args(["-n", "true"])).is_err() {
        give(scratch.path());
    }
    // The defaults of the servers' account may be those of a real demo on the same ports.
    run(Command::new("mount").args(["--types=tmpfs", "tmpfs", "/var/lib/postgresql"])).unwrap();
    let script = String::from_iter(pages.iter().map(|page| commands(page)));
    let script = script.replace("/srv/", &format!("{}/", scratch.path().display()));
    let mut shell = as_user("env");
    shell
        .arg(format!("HOME={}", home.display()))
        .current_dir(workspace_root());
    let status = shell
        .args(["timeout", "15m", "bash", "-c", &format!("{PRELUDE}{script}")])
        .status();
    assert!(status.unwrap().success(), "the last command above has failed");
}
