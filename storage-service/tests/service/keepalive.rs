//! What a node does about a client that has vanished without closing its connection.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::authority;

/// A client's connection preface with empty settings, and its acknowledgement of the server's (RFC 9113, 3.4 and 6.5).
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_ACK: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// Returns the type of the next HTTP/2 frame, or `None` when the connection has ended.
async fn next_frame(connection: &mut TcpStream) -> Option<u8> {
    let mut header = [0; 9];
    connection.read_exact(&mut header).await.ok()?;
    let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
    connection.read_exact(&mut vec![0; length as usize]).await.ok()?;
    Some(header[3])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_client_is_probed_later_than_peers_gossip_and_then_given_up() {
    let scratch = tempfile::tempdir().unwrap();
    let node = authority::start(scratch.path(), |_| {}).await;
    let began = Instant::now();
    let mut connection = TcpStream::connect(node.address()).await.unwrap();
    connection.write_all(GREETING).await.unwrap();
    assert_eq!(next_frame(&mut connection).await, Some(SETTINGS));
    connection.write_all(SETTINGS_ACK).await.unwrap();
    let mut probed_after = None;
    let until_closed = async {
        while let Some(frame) = next_frame(&mut connection).await {
            if frame == PING {
                probed_after.get_or_insert(began.elapsed());
            }
        }
    };
    timeout(Duration::from_secs(60), until_closed)
        .await
        .expect("the node closes the connection");
    assert!(probed_after > Some(Duration::from_secs(11)), "{probed_after:?}");
    node.stop().await;
}
