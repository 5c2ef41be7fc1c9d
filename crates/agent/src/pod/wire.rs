//! Requests to the agent of a pod. A connection carries one after the other; each message is JSON after its length.
//!
//! Addresses of pods are reused. So an agent's certificate names its volume, and each request names the pod.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::protocol::{MAX_MESSAGE_BYTES, Request, SetupRequest, decode};

/// The agent of another pod closes the connection.
#[derive(Serialize, Deserialize)]
pub struct Envelope {
    pub pod_uid: String,
    pub request: PodRequest,
}

/// An [`Envelope`] for any request.
#[doc(hidden)]
#[derive(Serialize, Deserialize)]
pub struct Addressed<R> {
    pub pod_uid: String,
    pub request: R,
}

#[derive(Serialize, Deserialize)]
pub enum PodRequest {
    /// Answered with a [`Reply`](crate::protocol::Reply).
    Compute(Box<Request>),
    /// Answered with at most this many of the log's last lines.
    Log(usize),
}

/// A [`PodRequest`] with a [`SetupRequest`].
#[doc(hidden)]
#[derive(Serialize, Deserialize)]
pub enum PodSetup {
    Compute(SetupRequest),
}

/// # Errors
/// The connection is broken.
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let body = serde_json::to_vec(message)?;
    let length = (body.len() as u64).to_be_bytes();
    stream.write_all(&[&length[..], &body].concat()).await?;
    stream.flush().await
}

/// # Errors
/// The connection is broken, or the message is invalid.
pub async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = stream.read_u64().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other("the message is too long"));
    }
    let mut body = vec![0; length as usize];
    stream.read_exact(&mut body).await?;
    decode(&body)
}
