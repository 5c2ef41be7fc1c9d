//! Requests to an agent. Each connection carries one request and its reply, as JSON.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use api::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::messages::{Alteration, Order, Report, Setup, Spec, StartAs};

pub(crate) const MAX_MESSAGE_BYTES: u64 = 8 << 20;
/// How long a supervisor waits for the reply to an order, and to an alteration.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(20);
pub const ALTER_TIMEOUT: Duration = Duration::from_secs(90);

/// The resources of the machine that a compute uses.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Placement {
    /// The directory with `postgres` and `initdb`.
    pub bin_directory: PathBuf,
    /// Not used.
    pub quorumctl: PathBuf,
    /// The name of the account that the agent runs as.
    pub account: String,
    pub host: String,
    pub port: u16,
    /// Shared by the computes of one database.
    pub log_directory: PathBuf,
    pub cpu_groups: Option<CpuGroups>,
    /// Defaults for parameters that the database does not set. They never go to the volume.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
}

/// The `cgroup.procs` of two groups, which the agent may write. It starts in the exempt one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CpuGroups {
    pub limited: PathBuf,
    pub exempt: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The first request. Without it, the agent exits and has changed nothing.
    Start(Box<Spec>, StartAs, Placement),
    Report,
    Configure(Box<Spec>),
    Order(Order),
    Alter(Alteration),
}

/// The two [`Request`]s with a [`Setup`]. Either can be read as the other.
#[doc(hidden)]
#[derive(Serialize, Deserialize)]
pub enum SetupRequest {
    Start(Box<Setup>, StartAs, Box<Placement>),
    Configure(Box<Setup>),
}

/// The compute's state after the request.
pub type Reply = Result<Report, Problem>;

/// # Errors
/// The connection is broken.
pub async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

/// # Errors
/// The connection is broken, or the message is invalid.
pub async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes).await?;
    decode(&bytes)
}

/// The error does not quote the message, because it may have secrets.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(|_| io::Error::other("incomplete or unknown message"))
}
