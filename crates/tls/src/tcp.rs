//! Connects to the first of a host's addresses that answers, in the manner of RFC 8305.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How long to wait for an address before also trying the next one.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// Fails with the error of the last address.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addresses {
        return TcpStream::connect(only).await;
    }
    let (mut untried, mut attempts) = (addresses.iter(), JoinSet::new());
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    loop {
        if let Some(&address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        match tokio::time::timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(attempt)) => match attempt? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next_one() {
        let sockets = [(); 3].map(|()| TcpSocket::new_v4().unwrap());
        let addresses = sockets.each_ref().map(|socket| {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket.local_addr().unwrap()
        });
        let [silent, _refusing, good] = sockets;
        let _listeners = (silent.listen(0).unwrap(), good.listen(1).unwrap());
        // Linux drops further requests while the queue is full.
        let _queued = TcpStream::connect(addresses[0]).await.unwrap();
        let connected = tokio::time::timeout(Duration::from_secs(30), connect(&addresses)).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), addresses[2]);
        assert!(connect(&[addresses[1]; 2]).await.is_err());
    }
}
