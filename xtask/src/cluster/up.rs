//! `cargo xtask up`: brings up a deployment, on a fresh machine or from whatever exists already.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use deployment::{
    Account, Binaries, Certificates, DeploymentLayout, FIRST_DATABASE_USER, NodeFlags, NodeProcess, Server,
    Settings, Signal, Supervisor, capture, kill, six_nodes, start_embedded, uri_of_all, workspace_root,
};
use types::PgMajor;

use super::archive;
use super::directory::{create_in_steps, remove_if_incomplete};
use super::record::{DEFAULT_PORT_BASE, Record};
use super::regions::{self, SecondRegion};
use super::servers::{MOST_REPLICAS, server};
use super::tools::{Tools, VOLUME_FILE};
use super::{service, three_regions};
use crate::{report, setup};

#[derive(Args)]
pub struct UpOptions {
    /// Keep everything in this directory.
    #[arg(long, default_value_os_t = default_directory())]
    dir: PathBuf,
    /// Use this major version of PostgreSQL: 15 to 18 [default: the distribution's, or that of the existing
    /// deployment].
    #[arg(long, value_name = "VERSION")]
    postgres: Option<PgMajor>,
    /// Run six node processes instead of one with all six nodes.
    #[arg(long)]
    processes: bool,
    /// Connect server, nodes and tools in the clear.
    #[arg(long)]
    no_tls: bool,
    /// Archive all volumes in this folder or bucket, such as s3://BUCKET/PATH, with the credentials of the environment
    /// [default: none, or that of the existing deployment].
    #[arg(long, value_name = "DIR|URL")]
    archive: Option<String>,
    /// Encrypt a new archive with this key [default: DIR/pki/archive.key for a bucket, none for a folder].
    #[arg(long, value_name = "FILE|none", requires = "archive")]
    archive_key: Option<PathBuf>,
    /// Also start this many read replicas, at the ports after the server's.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=i64::from(MOST_REPLICAS)))]
    replicas: u16,
    /// With 2, add a second region: six more nodes with a follower of the volume, and a replica there. Its ports are 20 higher.
    /// It needs an archive, which is DIR/archive by default. With 3, the three zones are regions, and two have a supervisor and a
    /// gateway, so that databases outlive any of them [default: 1, or that of the existing deployment].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    regions: Option<u8>,
    /// Use this port for the server, and the six from ten above it for the nodes [default: 15432, or that of the
    /// existing deployment].
    #[arg(long)]
    port_base: Option<u16>,
}

/// Returns `cluster/` in the workspace.
pub fn default_directory() -> PathBuf {
    workspace_root().join("cluster")
}

/// Brings a deployment up and prints how to connect to it.
///
/// # Errors
/// The failure of any step, with what to do about it.
pub fn up(options: &UpOptions) -> Result<()> {
    setup::install_packages()?;
    setup::install_pgbouncer()?;
    let account = Account::for_servers()?;
    let (directory, record) = open_directory(options, &account)?;
    let built = setup::install_postgres(record.postgres)?;
    setup::build(&built)?;
    setup::install_extension(&built)?;
    let layout = DeploymentLayout::new(&directory);
    let binaries = built.copy_all_to(&layout.bin(), &account)?;
    let nodes = six_nodes(&layout, record.node_port_base());
    if nodes.iter().any(|node| runs_another_build(node, &binaries)) {
        report::step(&format!(
            "The running processes keep their earlier build. To upgrade them: cargo xtask down --dir {}, then up again",
            quoted(&directory.display().to_string())
        ));
    }
    let certificates = record
        .tls
        .then(|| Certificates::make(&layout.pki(), &binaries, &account))
        .transpose()?;
    let has_three = three_regions::find(&layout).is_some();
    let second = match (options.regions, SecondRegion::find(&layout, record)) {
        (Some(1 | 3), Some(_)) => bail!("{} has two regions", directory.display()),
        (Some(1 | 2), _) if has_three => bail!("{} has three regions", directory.display()),
        (Some(2), _) | (_, Some(_)) => Some(SecondRegion::create(&layout, record, &account)?),
        _ => None,
    };
    let standby = (has_three || options.regions == Some(3))
        .then(|| three_regions::create(&layout, record, &binaries, &account))
        .transpose()?;
    let far_nodes = second.as_ref().map(SecondRegion::nodes).unwrap_or_default();
    let needs_archive = second.is_some() && archive::current(&directory).is_none();
    let default_archive = needs_archive.then(|| directory.join("archive").display().to_string());
    if let Some(wanted) = options.archive.as_ref().or(default_archive.as_ref()) {
        archive::set(
            &directory,
            wanted,
            options.archive_key.as_deref(),
            &[nodes.as_slice(), &far_nodes].concat(),
            &account,
        )?;
    }
    let mut flags = certificates
        .as_ref()
        .map_or_else(NodeFlags::new, Certificates::node_flags);
    flags.extend(archive::current(&directory).map(|url| format!("--archive={url}")));
    let archive_key = archive::key(&directory);
    flags.extend(
        archive_key
            .iter()
            .map(|key| format!("--archive-key={}", key.display())),
    );
    start_nodes(&layout, &nodes, record, &flags, &binaries, &account)?;
    if let Some(second) = &second {
        start_nodes(&second.layout, &far_nodes, record, &flags, &binaries, &account)?;
    }
    let mut servers: Vec<Server> = (0..=MOST_REPLICAS)
        .map(|number| (number, server(&layout, record, number, &binaries, &account)))
        .filter_map(|(number, server)| (number <= options.replicas || server.exists()).then_some(server))
        .collect();
    let tools = Tools {
        addresses: nodes.iter().map(NodeProcess::address).collect(),
        certificates,
        archive_key: archive_key.clone(),
        last_volume: std::fs::read_to_string(directory.join(VOLUME_FILE)).ok(),
    };
    // This comes first, because the defaults may be those of an earlier deployment on the same ports.
    tools.use_by_default(&servers[0])?;
    let started = start_servers(&layout, &tools, &servers).and_then(|()| {
        second
            .as_ref()
            .map(|second| start_second_region(&layout, &tools, &servers[0], second))
            .transpose()
    });
    let other_region = second.is_some().then_some(("2", far_nodes.as_slice()));
    let start_service = || match &standby {
        Some(standby) => three_regions::start(&layout, standby, record, archive_key.as_deref())
            .map(|[first, second]| (first, Some(second))),
        None => {
            service::start(&layout, record, other_region, archive_key.as_deref()).map(|only| (only, None))
        }
    };
    let far = match started {
        Ok(far) => far,
        // The databases do not need these servers, whose volume may have been handed over to the supervisor.
        Err(error) => {
            return Err(match service::has_run(&layout) && start_service().is_ok() {
                true => {
                    error.context("the supervisor and its databases run, but the development server does not")
                }
                false => error,
            });
        }
    };
    servers.extend(far.iter().map(|(_, server)| server.clone()));
    let (writers, replicas): (Vec<Server>, Vec<Server>) =
        servers.into_iter().partition(|server| !server.is_replica());
    let writer = writers.first().context(match second {
        Some(_) => "no server is the writer: if a switchover was interrupted, repeat it",
        None => "no server is the writer",
    })?;
    // The first region's supervisor starts after this one, and so remains the default.
    let far_supervisor = second.map(|second| {
        service::start(
            &second.layout,
            second.record,
            Some(("1", &nodes)),
            archive_key.as_deref(),
        )
    });
    // This comes last, because a server creates its volume only on empty nodes.
    let supervisor = start_service();
    let standby = supervisor.as_ref().ok().and_then(|(_, standby)| standby.clone());
    let supervisor = supervisor.map(|(first, _)| first);
    print_result(&layout, &tools, writer, &replicas)?;
    if let Ok(supervisor) = &supervisor {
        print_value("console_url", &supervisor.url());
        print_value("gateway", &supervisor.gateway().address());
        print_value(
            "admin_token_file",
            &supervisor.admin_token_file().display().to_string(),
        );
    }
    match far_supervisor.or(standby.clone().map(Ok)) {
        Some(Ok(supervisor)) => {
            print_value("region_2_console_url", &supervisor.url());
            print_value("region_2_gateway", &supervisor.gateway().address());
        }
        Some(Err(error)) => eprintln!("warning: the second region has no supervisor: {error:#}"),
        None => {}
    }
    if let Some((far_tools, server)) = &far {
        regions::print(&tools, far_tools, server)?;
    }
    print_hints(&layout.root, writer);
    match supervisor {
        Ok(supervisor) => print_database_hints(&supervisor),
        Err(error) => {
            eprintln!("warning: the server runs, but `quorumctl database` will not work: {error:#}")
        }
    }
    standby
        .iter()
        .for_each(|standby| three_regions::print_hints(&layout.root, standby));
    Ok(())
}

/// Creates the follower if it is missing, and starts both relays and the second region's server.
fn start_second_region(
    layout: &DeploymentLayout,
    tools: &Tools,
    primary: &Server,
    second: &SecondRegion,
) -> Result<(Tools, Server)> {
    allow_following(primary)?;
    let server = second.server(&primary.binaries, &primary.account);
    let far_tools = second.ensure_follower(tools, &server)?;
    regions::start_relay(layout, tools, &server)?;
    regions::start_relay(&second.layout, &far_tools, &server)?;
    start_servers(&second.layout, &far_tools, std::slice::from_ref(&server))?;
    for tools in [tools, &far_tools] {
        // The servers run all the same, for example after a promotion that needs a rejoin.
        if let Err(error) = regions::wait_for_follower(tools, &server) {
            eprintln!("warning: {error:#}");
        }
    }
    Ok((far_tools, server))
}

/// Creates the directory, or opens an existing one with the ports that it was created with.
fn open_directory(options: &UpOptions, account: &Account) -> Result<(PathBuf, Record)> {
    if options.no_tls && options.regions == Some(3) {
        bail!("--regions 3 cannot be used with --no-tls: its supervisors share the authority's directory");
    }
    refuse_other_content(&options.dir)?;
    super::directory::create(&options.dir, account)?;
    let directory = options.dir.canonicalize()?;
    if !account.can_enter(&directory) {
        bail!(
            "the user {}, which runs the servers, cannot access {}: choose another directory with --dir",
            account.name,
            directory.display()
        );
    }
    let found = Record::read(&directory)?;
    let record = found.unwrap_or(Record {
        port_base: options.port_base.unwrap_or(DEFAULT_PORT_BASE),
        processes: options.processes || options.regions == Some(3),
        tls: !options.no_tls,
        postgres: options.postgres.unwrap_or_else(|| Binaries::locate().major),
    });
    if options.postgres.is_some_and(|major| major != record.postgres) {
        bail!(
            "{} was created with --postgres {}: choose another directory with --dir",
            directory.display(),
            record.postgres
        );
    }
    if options
        .port_base
        .is_some_and(|port_base| port_base != record.port_base)
    {
        bail!(
            "{} was created with --port-base {}",
            directory.display(),
            record.port_base
        );
    }
    if options.no_tls && record.tls {
        bail!("{} was created with TLS", directory.display());
    }
    if options.processes && !record.processes {
        bail!("{} was created without --processes", directory.display());
    }
    if record.port_base < 1024 || record.port_base > u16::MAX - 16 {
        bail!(
            "invalid --port-base {}: expected 1024 to {}",
            record.port_base,
            u16::MAX - 16
        );
    }
    if found.is_none() {
        let ports = std::iter::once(record.primary_port())
            .chain(record.node_port_base()..record.node_port_base() + 6);
        for port in ports {
            if std::net::TcpListener::bind(("127.0.0.1", port)).is_err() {
                bail!("port {port} is already in use: choose another range with --port-base");
            }
        }
        record.write(&directory)?;
    }
    Ok((directory, record))
}

/// Refuses a directory that has content but no deployment. The content belongs to someone else: nothing may be added to
/// it, and the directory's owner must not change.
fn refuse_other_content(directory: &Path) -> Result<()> {
    if !directory.exists() || Record::read(directory)?.is_some() {
        return Ok(());
    }
    let entries = std::fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?;
    for entry in entries {
        // Even an empty file system has this directory.
        if entry?.file_name() != "lost+found" {
            bail!(
                "{} is not empty and holds no deployment: choose another directory with --dir",
                directory.display()
            );
        }
    }
    Ok(())
}

fn runs_another_build(node: &NodeProcess, binaries: &Binaries) -> bool {
    let running = node
        .running_pid()
        .and_then(|pid| std::fs::read(format!("/proc/{pid}/exe")).ok());
    running.is_some() && running != std::fs::read(binaries.quorumd()).ok()
}

/// Starts the nodes that are not running. If one does not start, the others are still started; whether they are enough
/// is checked later.
fn start_nodes(
    layout: &DeploymentLayout,
    nodes: &[NodeProcess],
    record: Record,
    flags: &NodeFlags,
    binaries: &Binaries,
    account: &Account,
) -> Result<()> {
    let stopped: Vec<&NodeProcess> = nodes.iter().filter(|node| node.running_pid().is_none()).collect();
    if stopped.is_empty() {
        return Ok(());
    }
    report::step("Starting the storage nodes");
    if record.processes {
        for node in stopped {
            if let Err(error) = node.start(binaries, account, flags) {
                report::detail(&format!("{error:#}"));
            }
        }
    } else {
        start_embedded(layout, nodes, binaries, account, flags)?;
    }
    Ok(())
}

/// Starts the servers that are not running, and creates those that are missing. After a failover, the first one is no longer
/// the writer. On a follower, none is.
fn start_servers(layout: &DeploymentLayout, tools: &Tools, servers: &[Server]) -> Result<()> {
    let primary = &servers[0];
    for server in servers.iter().filter(|server| server.postmaster().is_none()) {
        remove_if_incomplete(&server.pgdata)?;
    }
    if servers.iter().any(|server| server.postmaster().is_none()) {
        let volume = tools.wait_for_volume(primary)?;
        if !primary.exists() {
            primary.account.create_dir(&layout.computes())?;
            primary.account.create_dir(&layout.sockets())?;
            create_in_steps(&primary.pgdata, || {
                create_primary(tools, primary, volume.is_some())?;
                configure(layout, tools, primary)
            })?;
        }
    }
    if servers.len() > 1 {
        allow_following(primary)?;
    }
    for server in servers.iter().filter(|server| server.exists()) {
        add_setting(server, &refusing_databases())?;
    }
    let mut stopped: Vec<&Server> = servers
        .iter()
        .filter(|server| server.postmaster().is_none())
        .collect();
    stopped.sort_by_key(|server| server.is_replica() || !server.exists());
    for server in stopped {
        if !server.exists() {
            create_in_steps(&server.pgdata, || {
                create_replica(tools, server, primary)?;
                configure(layout, tools, server)
            })?;
        }
        report::step(&format!("Starting the server {}", server.name()));
        start(server)?;
    }
    if servers.iter().all(Server::is_replica) && !tools.is_follower(primary)? {
        report::step(&format!("Making {} the writer", primary.name()));
        capture(tools.quorumctl(primary).args([
            "--volume",
            &tools.volume(primary)?,
            "failover",
            "--to",
            &primary.name(),
        ]))?;
    }
    Ok(())
}

fn create_replica(tools: &Tools, server: &Server, primary: &Server) -> Result<()> {
    let mut create = tools.quorumctl(server);
    create.args(["--volume", &tools.volume(server)?]);
    create.args(["replica", "create", "--primary", &conninfo(primary), "-D"]);
    capture(create.arg(&server.pgdata)).map(drop)
}

fn create_primary(tools: &Tools, server: &Server, has_volume: bool) -> Result<()> {
    if has_volume && tools.is_follower(server)? {
        report::step("Creating a replica of the follower");
        create_replica(tools, server, server)?;
    } else if has_volume {
        report::step("The data directory is missing: creating a new one for the volume");
        capture(
            tools
                .quorumctl(server)
                .args(["--volume", &tools.volume(server)?, "compute", "create", "-D"])
                .arg(&server.pgdata),
        )?;
    } else {
        report::step("Creating a cluster (initdb)");
        server.initdb(&[])?;
    }
    Ok(())
}

fn conninfo(server: &Server) -> String {
    format!("host=127.0.0.1 port={} user=postgres", server.port)
}

/// Gives the first server the setting with which it becomes a replica after a failover.
fn allow_following(primary: &Server) -> Result<()> {
    add_setting(
        primary,
        &Settings::default().with("primary_conninfo", conninfo(primary)),
    )
}

/// The servers ask for no password, and their account owns the authority.
fn refusing_databases() -> Settings {
    Settings::default().with("pg_quorum.max_client_uid", FIRST_DATABASE_USER - 1)
}

fn add_setting(server: &Server, setting: &Settings) -> Result<()> {
    let path = server.pgdata.join("postgresql.conf");
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    if !text.contains(&setting.to_conf()) {
        server.configure(setting)?;
        if let Some(postmaster) = server.postmaster() {
            kill(postmaster, Signal::HUP);
        }
    }
    Ok(())
}

fn configure(layout: &DeploymentLayout, tools: &Tools, server: &Server) -> Result<()> {
    server.trust_loopback()?;
    let tls = tools.certificates.as_ref().map(Certificates::settings);
    let mut settings = Settings::local(server.port, &layout.sockets())
        .with_quorum(&tools.addresses)
        .and(&refusing_databases())
        .and(&tls.unwrap_or_default());
    // A follower has a token of its own.
    let token = tools
        .last_volume
        .as_ref()
        .map(|volume| layout.pki().join(format!("volume-{volume}.token")));
    if let Some(token) = token.filter(|token| token.exists()) {
        settings = settings.with("pg_quorum.token_file", token.display());
    }
    server.configure(&settings)
}

fn start(server: &Server) -> Result<()> {
    server.start_with(&mut |line| {
        if line.contains("pg_quorum") {
            report::detail(line);
        }
    })
}

fn print_result(
    layout: &DeploymentLayout,
    tools: &Tools,
    server: &Server,
    replicas: &[Server],
) -> Result<()> {
    let volume = tools.volume(server)?;
    let file = layout.root.join(VOLUME_FILE);
    std::fs::write(&file, &volume).with_context(|| format!("write {}", file.display()))?;
    print_value("primary_uri", &server.uri());
    for (number, replica) in (1..).zip(replicas) {
        print_value(&format!("replica_{number}_uri"), &replica.uri());
    }
    if !replicas.is_empty() {
        let all = || std::iter::once(server).chain(replicas);
        print_value("read_write_uri", &uri_of_all(all(), "read-write"));
        print_value("read_uri", &uri_of_all(all(), "prefer-standby"));
    }
    print_value("pgdata", &server.pgdata.display().to_string());
    print_value("bindir", &server.binaries.postgres.display().to_string());
    print_value("nodes", &tools.addresses.join(","));
    print_value("volume", &volume.to_string());
    if let Some(url) = archive::current(&layout.root) {
        print_value("archive", &url);
    }
    if let Some(key) = &tools.archive_key {
        print_value("archive_key", &key.display().to_string());
        eprintln!(
            "BACK UP {}: without it, nothing can be restored from the archive.",
            key.display()
        );
    }
    if let Some(certificates) = &tools.certificates {
        print_value("tls_ca", &certificates.authority().display().to_string());
        print_value("tls_cert", &certificates.compute().display().to_string());
        print_value("tls_key", &certificates.compute_key().display().to_string());
        if let Some(token) = certificates.token() {
            print_value("token", &token.display().to_string());
        }
    }
    Ok(())
}

/// Prints a line that a shell's `eval` understands.
pub(super) fn print_value(name: &str, value: &str) {
    println!("{name}={}", quoted(value));
}

/// Quotes a value for a shell if it needs quotes.
pub(super) fn quoted(value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@%+=".contains(c);
    match value.chars().all(is_plain) {
        true => value.to_owned(),
        false => format!("'{}'", value.replace('\'', r"'\''")),
    }
}

/// Prints commands to try. They go to standard error, since standard output is for scripts.
fn print_hints(directory: &Path, server: &Server) {
    eprintln!(
        "\nA development server: it listens on the loopback address only and asks for no password. Try\n\n  \
         psql \"{uri}\" -c 'CREATE EXTENSION pg_quorum' -c 'TABLE quorum.segments'\n  \
         pgbench -i -s 10 \"{uri}\" && pgbench -c 8 -T 10 \"{uri}\"\n  \
         cargo xtask down --dir {dir} && rm -rf {pgdata} && cargo xtask up --dir {dir}\n",
        uri = server.uri(),
        dir = directory.display(),
        pgdata = server.pgdata.display(),
    );
}

fn print_database_hints(supervisor: &Supervisor) {
    eprintln!(
        "For a database that sleeps and wakes, run\n\n  \
         {quorumctl} database create shop\n\n\
         or open {url} and sign in with the token in {token}.",
        quorumctl = quoted(&supervisor.binaries.quorumctl().display().to_string()),
        url = supervisor.url(),
        token = supervisor.admin_token_file().display(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_quoted_only_if_a_shell_would_change_it() {
        assert_eq!(quoted("/srv/demo/compute/primary"), "/srv/demo/compute/primary");
        assert_eq!(quoted("/srv/it's a demo"), r"'/srv/it'\''s a demo'");
    }

    #[test]
    fn a_directory_with_somebodys_files_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("d");
        refuse_other_content(&directory).unwrap();
        std::fs::create_dir_all(directory.join("lost+found")).unwrap();
        refuse_other_content(&directory).unwrap();
        std::fs::write(directory.join("thesis"), "").unwrap();
        let said = refuse_other_content(&directory).unwrap_err().to_string();
        assert!(said.contains("is not empty"), "{said}");
        let record = Record {
            port_base: DEFAULT_PORT_BASE,
            processes: false,
            tls: true,
            postgres: PgMajor::V17,
        };
        record.write(&directory).unwrap();
        refuse_other_content(&directory).unwrap();
    }
}
