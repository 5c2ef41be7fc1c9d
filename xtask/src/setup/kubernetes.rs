//! Kubernetes and Helm from conda-forge, the operator's build, and the check of the chart.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use deployment::{run, target_directory, workspace_root};

use super::{cargo, conda, install_tools};
use crate::report;

/// The arguments of cargo that select the operator.
pub const OPERATOR: [&str; 2] = ["--package=operator", "--features=kubernetes"];
const VERSION: &str = "1.34.3";
const ETCD: &str = "etcd==3.4.16";
const HELM: &str = "kubernetes-helm==4.2.0";
/// For containers, and for the names and addresses of Services. None of these starts a service.
const DEBIAN_PACKAGES: [&str; 3] = ["bubblewrap", "dnsmasq-base", "nftables"];

/// Installs the control plane, kubectl and helm, as far as they are missing.
///
/// # Errors
/// There is no client for conda-forge, or an installation fails.
pub fn install_kubernetes() -> Result<()> {
    install_tools(&DEBIAN_PACKAGES)?;
    install_helm()?;
    let [server, client] = ["server", "client"].map(|part| format!("kubernetes-{part}=={VERSION}"));
    conda::install(&target_directory().join("kubernetes"), &[&server, &client, ETCD])
}

fn install_helm() -> Result<PathBuf> {
    let prefix = target_directory().join("helm");
    conda::install(&prefix, &[HELM])?;
    Ok(prefix.join("bin/helm"))
}

/// Builds `PROFILE/quorum-operator` in the target directory.
///
/// # Errors
/// The build fails.
pub fn build_operator(profile: &str) -> Result<()> {
    report::step("Building the operator (the first time takes minutes)");
    run(cargo(&["build", "--profile", profile]).args(OPERATOR))
}

/// Lints the chart.
///
/// # Errors
/// Helm cannot be installed, or has printed a finding.
pub fn check_chart() -> Result<()> {
    let helm = install_helm()?;
    for values in ["--set=zones={a,b,c}", "--values=values-trial.yaml"] {
        run(Command::new(&helm)
            .args([
                "lint",
                ".",
                "--strict",
                "--quiet",
                "--kubeconfig=/dev/null",
                "--kube-version",
                VERSION,
                values,
            ])
            .current_dir(workspace_root().join("packaging/helm/pg-quorum")))?;
    }
    Ok(())
}
