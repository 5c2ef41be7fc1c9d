//! A process of PgBouncer. It asks for no password, because only the gateway's account can enter the directory with its sockets.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::protocol::{Packet, Startup, message};
use crate::session::stream::{self, Stream};

/// The first version that keeps track of named prepared statements.
const PREPARING_VERSION: [u32; 2] = [1, 21];
/// Connections move to new replicas by being replaced. A replica that is drained waits longer than twice this.
pub const SERVER_LIFETIME_S: u32 = 120;
/// The sockets are named after these ports.
const CLIENTS_PORT: u16 = 1;
const SERVERS_PORT: u16 = 2;
const START_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(2);

pub struct PgBouncer {
    directory: PathBuf,
    /// A socket's path has room for 107 bytes, so it leads through this descriptor.
    handle: File,
    pub has_prepared_statements: bool,
}

impl PgBouncer {
    /// Also returns the process, which ends with the calling thread, and the listener for its connections to servers.
    pub async fn start(
        program: Option<&Path>,
        directory: PathBuf,
        max_clients: usize,
    ) -> Result<(PgBouncer, Child, UnixListener)> {
        ensure!(
            !rustix::process::geteuid().is_root(),
            "PgBouncer does not run as root: start the gateway as another user"
        );
        let program = program.map(Path::to_owned).or_else(find_program);
        let program = program
            .context("PgBouncer is not installed: install it on the gateway's machine, or set --pgbouncer")?;
        let version = version(&program).await;
        let version = version.with_context(|| format!("could not run {}", program.display()))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let pgbouncer = PgBouncer {
            handle: File::open(&directory)?,
            directory,
            has_prepared_statements: version >= PREPARING_VERSION,
        };
        fs::write(
            pgbouncer.directory.join("pgbouncer.ini"),
            pgbouncer.configuration(max_clients),
        )?;
        let listener = UnixListener::bind(pgbouncer.socket(SERVERS_PORT))?;
        let mut child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .args([&program, Path::new("pgbouncer.ini")])
            .current_dir(&pgbouncer.directory)
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("could not run setpriv")?;
        let listening = async {
            while pgbouncer.run("SHOW VERSION").await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            outcome = timeout(START_TIMEOUT, listening) => outcome.context("PgBouncer does not answer")?,
            status = child.wait() => bail!("PgBouncer has ended with {}: see the gateway's log", status?),
        }
        Ok((pgbouncer, child, listener))
    }

    /// A server connection is idle for five seconds at most, so that the database can sleep. The gateway limits all logins.
    fn configuration(&self, max_clients: usize) -> String {
        let prepared = match self.has_prepared_statements {
            true => "max_prepared_statements = 200",
            false => "",
        };
        format!(
            "[databases]
* = host=/proc/self/cwd port={SERVERS_PORT} user=pool
[pgbouncer]
unix_socket_dir = /proc/self/cwd
listen_port = {CLIENTS_PORT}
listen_backlog = 4096
auth_type = any
admin_users = gateway
pool_mode = transaction
max_client_conn = {max_clients}
client_login_timeout = 0
server_connect_timeout = 0
server_login_retry = 1
server_idle_timeout = 5
server_lifetime = {SERVER_LIFETIME_S}
autodb_idle_timeout = 60
log_connections = 0
log_disconnections = 0
log_stats = 0
{prepared}
"
        )
    }

    fn socket(&self, port: u16) -> String {
        format!("/proc/self/fd/{}/.s.PGSQL.{port}", self.handle.as_raw_fd())
    }

    /// Returns the address for cancel requests.
    pub fn address(&self) -> String {
        self.socket(CLIENTS_PORT)
    }

    pub async fn connect(&self, startup: Startup) -> io::Result<Stream> {
        let mut stream = loop {
            match UnixStream::connect(self.address()).await {
                Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(RETRY_PAUSE).await,
                socket => break stream::plain(socket?),
            }
        };
        stream::send(&mut stream, &Packet::Startup(startup).encode()).await?;
        Ok(stream)
    }

    /// Runs a command in the administration console.
    pub async fn run(&self, command: &str) -> io::Result<()> {
        let mut stream = self.connect(Startup::new(b"gateway", b"pgbouncer")).await?;
        await_ready(&mut stream).await?;
        stream::send(&mut stream, &message(b'Q', format!("{command}\0").as_bytes())).await?;
        await_ready(&mut stream).await?;
        stream::send(&mut stream, &message(b'X', &[])).await
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        // The gateway's next start removes what is left.
        drop(fs::remove_dir_all(&self.directory));
    }
}

async fn await_ready(stream: &mut Stream) -> io::Result<()> {
    loop {
        match stream::receive(stream).await? {
            (b'Z', _) => return Ok(()),
            (b'E', fields) => return Err(io::Error::other(fields.escape_ascii().to_string())),
            _ => {}
        }
    }
}

fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    directories
        .map(|it| it.join("pgbouncer"))
        .find(|it| it.is_absolute() && it.is_file())
}

/// The output begins like "PgBouncer 1.18.0".
async fn version(program: &Path) -> Result<[u32; 2]> {
    let output = Command::new(program).arg("--version").output().await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.split([' ', '.', '\n']).flat_map(str::parse);
    let version = numbers.next().zip(numbers.next());
    version.map(Into::into).context("it prints no version")
}
