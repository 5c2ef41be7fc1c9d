//! Answers the API server's requests for logs. Of their options, only `tailLines` has an effect.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use pg_quorum_tests::kubernetes::HOST;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::Kubelet;

pub const PORT: u16 = 10250;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub fn serve(kubelet: Arc<Kubelet>) -> Result<()> {
    std::fs::create_dir(kubelet.directory.join("logs"))?;
    let certificate = CertificateDer::from_pem_file(kubelet.directory.join("server.crt"))?;
    let key = PrivateKeyDer::from_pem_file(kubelet.directory.join("server.key"))?;
    let tls = Arc::new(
        ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?,
    );
    let listener = TcpListener::bind((HOST, PORT))?;
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            if let Err(error) = answer(&kubelet, tls.clone(), socket) {
                eprintln!("cannot send a log: {error:#}");
            }
        }
    });
    Ok(())
}

fn answer(kubelet: &Kubelet, tls: Arc<ServerConfig>, socket: TcpStream) -> Result<()> {
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut stream = StreamOwned::new(ServerConnection::new(tls)?, socket);
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let (status, body) = match head.first().and_then(|request| read_log(kubelet, request)) {
        Some(log) => ("200 OK", log),
        None => (
            "400 Bad Request",
            "this stand-in for a kubelet only has the logs of started pods".to_owned(),
        ),
    };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    Ok(stream.flush()?)
}

fn read_log(kubelet: &Kubelet, request: &str) -> Option<String> {
    let mut parts = request
        .strip_prefix("GET /containerLogs/")?
        .split(['/', '?', '&', ' ']);
    let key = (parts.next()?.to_owned(), parts.next()?.to_owned());
    let wanted = parts.find_map(|part| part.strip_prefix("tailLines=")?.parse().ok());
    let path = kubelet.log(kubelet.pods.lock().get(&key)?);
    let log = String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned();
    let lines = Vec::from_iter(log.split_inclusive('\n'));
    Some(lines[lines.len().saturating_sub(wanted.unwrap_or(usize::MAX))..].concat())
}
