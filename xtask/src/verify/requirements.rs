//! The reasons for which tests cannot run on a machine. Such a test is skipped; if it is run by hand, it fails.
//!
//! A single test states its requirement by the name of its module, such as `needs_s3`.

use std::fs;
use std::path::Path;
use std::process::Command;

use deployment::{capture, distribution_major, is_debian, is_in_debian, seaweedfs};
use types::PgMajor;

use crate::setup::has_conda;

const CONDA: &str = "micromamba, mamba or conda";
const DEBIAN: &str = "Debian's package repositories";

/// Returns what a test needs, but this machine lacks. `major` is the version of a system test.
pub fn missing(suite: &str, test: &str, major: Option<PgMajor>) -> Option<&'static str> {
    let of_test = || {
        test.rsplit("::")
            .skip(1)
            .find_map(|module| missing_for_module(module, major))
    };
    major
        .and_then(missing_for_server)
        .or_else(|| missing_for_suite(suite))
        .or_else(of_test)
}

fn missing_for_server(major: PgMajor) -> Option<&'static str> {
    if major == distribution_major() {
        None
    } else if is_in_debian(major) {
        (!is_debian()).then_some(DEBIAN)
    } else {
        (!has_conda()).then_some(CONDA)
    }
}

fn missing_for_suite(suite: &str) -> Option<&'static str> {
    match suite {
        "extensions" | "images" | "kubelet" | "packages" | "source_build" | "systemd" | "versions"
            if !is_debian() =>
        {
            Some(DEBIAN)
        }
        "chart" | "kubelet" | "kubernetes" | "packages" | "versions" if !has_conda() => Some(CONDA),
        "deny" if capture(Command::new("cargo-deny").arg("--version")).is_err() => Some("cargo-deny"),
        _ => None,
    }
}

fn missing_for_module(module: &str, major: Option<PgMajor>) -> Option<&'static str> {
    let (is_met, requirement) = match module {
        "needs_cpu_controller" => (
            has_cpu_controller(),
            "a cgroup that can delegate the CPU controller",
        ),
        "needs_distribution_server" => (
            major == Some(distribution_major()),
            "the distribution's PostgreSQL",
        ),
        // conda-forge builds its server without it.
        "needs_icu" => (major.is_some_and(is_in_debian), "a PostgreSQL with ICU"),
        "needs_io_uring" => (has_io_uring(), "io_uring"),
        "needs_postgres_17" => (major >= Some(PgMajor::V17), "PostgreSQL 17 or later"),
        "needs_postgres_18" => (major >= Some(PgMajor::V18), "PostgreSQL 18 or later"),
        "needs_s3" => (
            seaweedfs().is_some() || has_conda(),
            "micromamba, or SeaweedFS in PG_QUORUM_TEST_WEED",
        ),
        _ => return None,
    };
    (!is_met).then_some(requirement)
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// In version 2 of cgroups, only the root can have both processes and children with controllers. It has no `cgroup.type`.
fn has_cpu_controller() -> bool {
    let exists = |file| Path::new("/sys/fs/cgroup").join(file).exists();
    exists("cpu/cpu.cfs_quota_us")
        || read("/proc/self/cgroup") == "0::/\n" && exists("cpu.stat") && !exists("cgroup.type")
}

/// Containers usually forbid it with a seccomp filter. Linux has the setting from 6.6 on.
fn has_io_uring() -> bool {
    matches!(read("/proc/sys/kernel/io_uring_disabled").trim(), "" | "0")
        && !read("/proc/self/status").contains("Seccomp:\t2")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_states_the_requirement_of_its_tests() {
        assert!(missing("unit", "a::needs_postgres_17::b", None).is_some());
        assert!(missing("unit", "a::needs_postgres_17", None).is_none());
        assert!(missing_for_module("needs_postgres_17", Some(PgMajor::V16)).is_some());
        assert!(missing_for_module("needs_postgres_17", Some(PgMajor::V17)).is_none());
    }
}
