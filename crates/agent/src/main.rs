//! `quorum-agent`

use std::os::fd::AsFd;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Parser, ValueEnum};
use rustix::fs::Mode;

/// Run one PostgreSQL server for quorum-supervisor or quorum-operator, which starts this program
#[derive(Parser)]
#[command(name = "quorum-agent", version)]
struct CommandLine {
    action: Action,
    /// The compute's directory
    home: PathBuf,
    /// For fetch-wal: the name of the file
    #[arg(required_if_eq("action", "fetch-wal"), requires = "path")]
    name: Option<String>,
    /// For fetch-wal: the path to write it to
    path: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Action {
    /// Answer requests on the listening socket that is the standard input
    Serve,
    /// Run the compute of a Kubernetes pod
    Pod,
    /// End the server of an agent that has died
    Kill,
    /// Print as JSON whether the data directory is worth keeping
    Inspect,
    /// Delete the data directory and its shared memory
    Discard,
    /// Copy a WAL file from the nodes, as the server's restore_command
    FetchWal,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let CommandLine {
        action,
        home,
        name,
        path,
    } = CommandLine::parse();
    let path = path.map(std::path::absolute).transpose()?;
    ensure!(
        !rustix::process::geteuid().is_root(),
        "quorum-agent does not run as root"
    );
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::thread::set_no_new_privs(true)?;
    std::env::set_current_dir(&home).with_context(|| format!("cannot enter {}", home.display()))?;
    match action {
        Action::Serve => {
            // Leaves the supervisor's terminal and process group. This fails only in the leader of a group.
            let _ = rustix::process::setsid();
            agent::serve(std::io::stdin().as_fd().try_clone_to_owned()?.into()).await
        }
        // One line, because the operator shows the last one.
        Action::Pod => agent::pod::serve().await.map_err(|error| anyhow!("{error:#}")),
        Action::Kill => agent::process::kill_server().await,
        Action::Inspect => Ok(serde_json::to_writer(
            std::io::stdout(),
            &agent::cache::inspect(),
        )?),
        Action::Discard => {
            agent::jobs::discard().await?;
            agent::cache::discard()
        }
        Action::FetchWal => {
            if !agent::fetch_wal(&name.unwrap_or_default(), &path.unwrap_or_default()).await? {
                std::process::exit(1);
            }
            Ok(())
        }
    }
}
