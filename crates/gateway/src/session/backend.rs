//! One attempt to pass a client to a server. The client sees nothing of it, so it can be abandoned at any point.

use std::io::{self, ErrorKind};
use std::time::SystemTime;

use proxy_header::{Answer, Header, ProbeAnswer};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::frontend::Origin;
use super::stream::{self, Stream};
use super::{Gateway, pool_login};
use crate::protocol::{LoginEvent, LoginScanner, MAX_PACKET_BYTES, Packet, Refusal, Startup, sqlstate};
use crate::routes::Destination;
use crate::scram::Keys;

/// How much of a server's first messages to keep back from the client.
pub const MAX_GREETING_BYTES: usize = 16 << 10;

/// How far the gateway takes a login by itself.
pub enum Purpose {
    /// Until it is the client's turn.
    Session,
    /// Until the server has answered the probe, or refused.
    Probe,
    /// Until the server is ready for a query, or has refused.
    Pool(Keys),
}

pub enum Failure {
    /// Another server or a later attempt may succeed.
    Unavailable(String),
    /// The server does not act as one of this database. It is misconfigured, or it is just ending, or the address is outdated.
    Mismatch(String),
    /// Waiting for this server does not help.
    Refused(Refusal),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            ErrorKind::InvalidData => Failure::Mismatch(format!("TLS has failed: {error}")),
            ErrorKind::UnexpectedEof => Failure::Unavailable("it has closed the connection".to_owned()),
            _ => Failure::Unavailable(error.to_string()),
        }
    }
}

/// A connection on which it is the client's turn.
pub struct Backend {
    pub stream: Stream,
    /// The server's bytes so far.
    pub greeting: Vec<u8>,
    pub answer: Option<ProbeAnswer>,
}

/// A client's request, as the servers of its database get it.
pub struct Login<'a> {
    gateway: &'a Gateway,
    pub destination: &'a Destination,
    pub purpose: &'a Purpose,
    header: Header,
    packet: Vec<u8>,
    is_renamed: bool,
}

impl<'a> Login<'a> {
    pub fn new(
        gateway: &'a Gateway,
        origin: &Origin,
        mut startup: Startup,
        destination: &'a Destination,
        purpose: &'a Purpose,
    ) -> Result<Login<'a>, Refusal> {
        let is_renamed = startup.get("user") != Some(&destination.role);
        // Drivers fill in the user if no database is given.
        if startup.get("database") == startup.get("user") {
            startup.set("database", &destination.role);
        }
        startup.set("user", &destination.role);
        // Also for a replica, which may have become the writer.
        if destination.is_reader {
            startup.set("default_transaction_read_only", b"on");
        }
        let packet = Packet::Startup(startup).encode();
        if packet.len() > MAX_PACKET_BYTES {
            return Err(Refusal::new(
                sqlstate::PROTOCOL_VIOLATION,
                "the startup packet is too long for a reader",
            ));
        }
        let header = Header {
            client: origin.client,
            gateway: origin.gateway,
            certificate: origin.certificate.clone(),
            is_reader: destination.is_reader,
        };
        Ok(Login {
            gateway,
            destination,
            purpose,
            header,
            packet,
            is_renamed,
        })
    }

    pub async fn attempt(&self, address: &str) -> Result<Backend, Failure> {
        let mut socket = stream::connect(address).await?;
        self.send_header(&mut socket).await?;
        let mut stream = match self.header.certificate {
            Some(_) => self.encrypt(socket).await?,
            None => stream::plain(socket),
        };
        stream::send(&mut stream, &self.packet).await?;
        if !matches!(self.purpose, Purpose::Session) {
            return pool_login::complete(self, stream).await;
        }
        let (mut scanner, mut greeting) = (LoginScanner::default(), Vec::new());
        let mut is_clients_turn = false;
        while !is_clients_turn && greeting.len() < MAX_GREETING_BYTES {
            let mut received = stream.fill_buf().await?;
            let length = received.len();
            if length == 0 {
                return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
            }
            greeting.extend_from_slice(received);
            while let Some(event) = scanner.next_event(&mut received) {
                self.check(event)?;
                is_clients_turn = true;
            }
            stream.consume(length);
        }
        Ok(Backend {
            stream,
            greeting,
            answer: None,
        })
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the server compares it with its own clock"
    )]
    async fn send_header(&self, socket: &mut TcpStream) -> Result<(), Failure> {
        let route = &self.destination.route;
        let purpose = match self.purpose {
            Purpose::Session => proxy_header::Purpose::Session,
            Purpose::Probe => proxy_header::Purpose::Probe,
            Purpose::Pool(_) => proxy_header::Purpose::Pool,
        };
        let header = self
            .header
            .encode_for(purpose, &route.key, socket.local_addr()?, SystemTime::now());
        socket.write_all(&header).await?;
        match socket.read_u8().await.map(Answer::from_byte) {
            Ok(Some(Answer::Accepted)) => Ok(()),
            Ok(Some(Answer::Unavailable) | None) => {
                Err(Failure::Unavailable("it is not accepting connections".to_owned()))
            }
            Ok(Some(Answer::Invalid)) => Err(Failure::Mismatch(
                "it rejects the gateway's header: check its pg_quorum.gateway_key_file and its clock"
                    .to_owned(),
            )),
            Err(error) if route.is_managed => Err(error.into()),
            Err(_) => Err(Failure::Mismatch(
                "it does not answer the gateway's header: set its pg_quorum.gateway_key_file".to_owned(),
            )),
        }
    }

    async fn encrypt(&self, socket: TcpStream) -> Result<Stream, Failure> {
        let route = &self.destination.route;
        let connector = if route.is_managed {
            &route.connector
        } else {
            &self.gateway.encryption.unverified
        };
        let name =
            ServerName::try_from(format!("{}.compute.invalid", route.volume)).map_err(io::Error::other)?;
        stream::request_tls(socket, connector, name)
            .await?
            .ok_or_else(|| {
                let message = format!("the server of database \"{}\" does not support TLS", route.name);
                Failure::Refused(
                    Refusal::new(sqlstate::CONNECTION_REJECTED, message)
                        .with_hint("Set ssl = on there, or connect with sslmode=disable."),
                )
            })
    }

    /// Fails if the client is not to see this event.
    pub fn check(&self, event: LoginEvent) -> Result<(), Failure> {
        match event {
            LoginEvent::Error { sqlstate, message } => match sqlstate.as_str() {
                sqlstate::CANNOT_CONNECT_NOW | sqlstate::ADMIN_SHUTDOWN => Err(Failure::Unavailable(message)),
                // Pooled clients wait for a connection in any case, unless that is beyond the limit of a role or database.
                sqlstate::TOO_MANY_CONNECTIONS
                    if self.destination.is_pooled && !message.contains("too many connections for") =>
                {
                    Err(Failure::Unavailable(message))
                }
                sqlstate::TOO_MANY_CONNECTIONS => Err(Failure::Refused(Refusal::new(
                    sqlstate::TOO_MANY_CONNECTIONS,
                    message,
                ))),
                _ => Ok(()),
            },
            // The client would salt its password with the whole user name.
            LoginEvent::Challenge { is_md5: true } if self.is_renamed => {
                let message = "an MD5 password does not work with a database's name in the user name";
                let hint = "Set the password again with SCRAM, or name the database in the host name.";
                Err(Failure::Refused(
                    Refusal::new(sqlstate::INVALID_AUTHORIZATION, message).with_hint(hint),
                ))
            }
            LoginEvent::Challenge { .. } | LoginEvent::Key(_) | LoginEvent::Ready => Ok(()),
        }
    }
}
