//! `cargo xtask package`: Debian packages of the programs and the extension, and container images of these packages.
//!
//! The files that are not built, such as units and maintainer scripts, are in `packaging/`.

mod bare_root;
mod base_image;
mod draft;
mod images;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;
use deployment::{
    Binaries, PostgresSource, capture, cargo_profile, distribution_major, is_in_debian, package_directory,
    run, target_directory, test_package_directory, workspace_root,
};
use types::PgMajor;

use self::draft::Draft;
use crate::{report, setup};

/// Where each shell looks for the completions of `quorumctl`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/quorumctl"),
    ("fish", "usr/share/fish/vendor_completions.d/quorumctl.fish"),
    ("zsh", "usr/share/zsh/vendor-completions/_quorumctl"),
];
const CONSOLE_LICENSES: &str = "crates/supervisor/console/dist/licenses.txt";

#[derive(Args)]
pub struct PackageOptions {
    /// Package the extension for these major versions of PostgreSQL. 16 needs a client for conda-forge.
    #[arg(long, value_name = "VERSIONS", value_delimiter = ',', default_values_t = PgMajor::ALL.into_iter().filter(|major| is_in_debian(*major)))]
    postgres: Vec<PgMajor>,
    /// Also package the operator for Kubernetes.
    #[arg(long)]
    operator: bool,
    /// Also build container images, with buildah. Implies --operator.
    #[arg(long)]
    images: bool,
    /// Build the images on this Debian image. By default, one is bootstrapped from Debian's packages.
    #[arg(long, value_name = "IMAGE", requires = "images")]
    base_image: Option<String>,
}

/// Builds the packages and images, and prints their paths and names.
///
/// # Errors
/// The machine cannot be set up, or the build fails.
pub fn package(options: &PackageOptions) -> Result<()> {
    for major in &options.postgres {
        setup::build(&setup::install_postgres(*major)?)?;
    }
    let with_operator = options.operator || options.images;
    for package in assemble(&options.postgres, with_operator, package_directory)? {
        println!("{}", package.display());
    }
    if options.images {
        for image in images::build(&options.postgres, options.base_image.as_deref())? {
            println!("{image}");
        }
    }
    Ok(())
}

/// Prepares the suite `packages`: the packages, and bare systems to install them into.
///
/// # Errors
/// The machine cannot be set up, or the build fails.
pub fn prepare_test() -> Result<()> {
    setup::install_tools(&["help2man", "lintian", "mmdebstrap"])?;
    let majors = PgMajor::ALL.map(|major| major.to_string()).join(",");
    run(&mut setup::cargo(&["xtask", "package", "--postgres", &majors]))?;
    bare_root::bootstrap(&[PgMajor::V15, PgMajor::V17])
}

/// Prepares the suite `systemd`: an emulator, a system for it, and packages of the tests' build.
///
/// # Errors
/// The machine cannot be set up, or the build fails.
pub fn prepare_systemd_test() -> Result<()> {
    let major = distribution_major();
    setup::install_tools(&["mmdebstrap"])?;
    setup::install_emulator()?;
    setup::prepare_postgres(major)?;
    assemble(&[major], false, test_package_directory)?;
    bare_root::bootstrap_with_systemd(major)
}

/// Prepares the suite `images`.
///
/// # Errors
/// The machine cannot be set up, or the build fails.
pub fn prepare_images_test(major: PgMajor) -> Result<()> {
    run(&mut setup::cargo(&[
        "xtask",
        "package",
        "--images",
        "--postgres",
        &major.to_string(),
    ]))
}

/// Prepares the suite `kubelet`: a guest, and the images for it.
///
/// # Errors
/// The machine cannot be set up, or the build fails.
pub fn prepare_kubelet_test(major: PgMajor) -> Result<()> {
    setup::prepare_guest()?;
    prepare_images_test(major)
}

/// Packages what has been built. Each version's directory gets all packages that a machine needs.
fn assemble(
    majors: &[PgMajor],
    with_operator: bool,
    directory_of: fn(PgMajor) -> PathBuf,
) -> Result<Vec<PathBuf>> {
    setup::install_tools(&["help2man"])?;
    report::step("Assembling the packages");
    let scratch = tempfile::tempdir()?;
    let programs = Binaries::locate();
    let mut common = [node, client, supervisor, gateway]
        .iter()
        .map(|build| build(&programs, scratch.path()))
        .collect::<Result<Vec<_>>>()?;
    if with_operator {
        common.push(operator(scratch.path())?);
    }
    let mut packages = Vec::new();
    for major in majors {
        let directory = directory_of(*major);
        if directory.exists() {
            fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
        }
        fs::create_dir_all(&directory)?;
        for package in common
            .iter()
            .chain([&extension(&Binaries::of(*major), scratch.path())?])
        {
            let copy = directory.join(package.file_name().context("a package's name")?);
            fs::copy(package, &copy)?;
            packages.push(copy);
        }
    }
    Ok(packages)
}

fn node(binaries: &Binaries, scratch: &Path) -> Result<PathBuf> {
    let mut draft = Draft::new(scratch, "pg-quorum-node", "node")?;
    add_program(&mut draft, binaries, "quorumd", "storage node")?;
    draft.finish(&[])
}

fn supervisor(binaries: &Binaries, scratch: &Path) -> Result<PathBuf> {
    let mut draft = Draft::new(scratch, "pg-quorum-supervisor", "supervisor")?;
    add_program(&mut draft, binaries, "quorum-supervisor", "supervisor")?;
    add_program(&mut draft, binaries, "quorum-agent", "parent of a compute")?;
    let licenses = workspace_root().join(CONSOLE_LICENSES);
    draft.copy_into(&licenses, "usr/share/doc/pg-quorum-supervisor")?;
    draft.finish(&[])
}

fn gateway(binaries: &Binaries, scratch: &Path) -> Result<PathBuf> {
    let mut draft = Draft::new(scratch, "pg-quorum-gateway", "gateway")?;
    add_program(&mut draft, binaries, "quorum-gateway", "gateway")?;
    draft.finish(&[])
}

fn operator(scratch: &Path) -> Result<PathBuf> {
    setup::build_operator(cargo_profile())?;
    let binaries = Binaries {
        ours: target_directory().join(cargo_profile()),
        ..Binaries::locate()
    };
    let mut draft = Draft::new(scratch, "pg-quorum-operator", "operator")?;
    add_program(&mut draft, &binaries, "quorum-operator", "Kubernetes operator")?;
    draft.copy_into(
        &workspace_root().join(CONSOLE_LICENSES),
        "usr/share/doc/pg-quorum-operator",
    )?;
    draft.finish(&[])
}

/// Adds a program, with a manual page from its `--help`.
fn add_program(draft: &mut Draft, binaries: &Binaries, name: &str, role: &str) -> Result<()> {
    let built = binaries.ours.join(name);
    draft.add_binary(&built, &format!("usr/bin/{name}"), "755")?;
    let mut help2man = Command::new("help2man");
    help2man.args([
        "--no-info",
        "--locale=C.UTF-8",
        &format!("--name={role} of pg_quorum"),
    ]);
    draft.write(
        &format!("usr/share/man/man1/{name}.1"),
        capture(help2man.arg(built))?,
    )
}

fn client(binaries: &Binaries, scratch: &Path) -> Result<PathBuf> {
    let mut draft = Draft::new(scratch, "pg-quorum-client", "client")?;
    draft.add_binary(&binaries.quorumctl(), "usr/bin/quorumctl", "755")?;
    let quorumctl = || Command::new(binaries.quorumctl());
    capture(quorumctl().arg("man-pages").arg(draft.path("usr/share/man/man1")))?;
    for (shell, path) in COMPLETIONS {
        draft.write(path, capture(quorumctl().args(["completions", shell]))?)?;
    }
    for file in fs::read_dir(workspace_root().join("packaging/monitoring"))? {
        draft.copy_into(&file?.path(), "usr/share/pg-quorum")?;
    }
    for document in fs::read_dir(workspace_root().join("docs"))? {
        draft.copy_into(&document?.path(), "usr/share/doc/pg-quorum-client")?;
    }
    draft.finish(&[])
}

fn extension(binaries: &Binaries, scratch: &Path) -> Result<PathBuf> {
    let major = binaries.major;
    let mut draft = Draft::new(scratch, &format!("postgresql-{major}-pg-quorum"), "extension")?;
    let library = format!("usr/lib/postgresql/{major}/lib/pg_quorum.so");
    draft.add_binary(&binaries.built_library(), &library, "644")?;
    for file in setup::sql_files()? {
        draft.copy_into(&file, &format!("usr/share/postgresql/{major}/extension"))?;
    }
    let server = PostgresSource::of_installed(binaries)?;
    draft.finish(&[
        ("major", &major.to_string()),
        ("minor-release", server.minor_release()),
    ])
}
