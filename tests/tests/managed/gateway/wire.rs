//! PostgreSQL's protocol by hand, without passwords.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use pg_quorum_tests::service::TIMEOUT;
use rustix::net::{AddressFamily, SocketType, bind, socket};

pub const VERSION_3_0: u32 = 0x3_0000;
pub const VERSION_3_2: u32 = 0x3_0002;
pub const CANCEL: u32 = 80_877_102;
pub const SSL: u32 = 80_877_103;
pub const GSS: u32 = 80_877_104;
/// Another address of the loopback interface.
pub const OTHER_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

pub fn packet(code: u32, rest: &[u8]) -> Vec<u8> {
    [&(rest.len() as u32 + 8).to_be_bytes(), &code.to_be_bytes(), rest].concat()
}

pub fn startup(version: u32, user: &str) -> Vec<u8> {
    packet(version, format!("user\0{user}\0database\0app\0\0").as_bytes())
}

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat()
}

pub struct Wire<S = TcpStream>(pub S);

impl Wire {
    pub fn connect(port: u16) -> Wire {
        Wire::connect_from(Ipv4Addr::LOCALHOST, port)
    }

    pub fn connect_from(source: Ipv4Addr, port: u16) -> Wire {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC).unwrap();
        bind(&socket, &SocketAddr::from((source, 0))).unwrap();
        rustix::net::connect(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port))).unwrap();
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Wire(stream)
    }

    /// Connects, and sends a startup packet.
    pub fn begin(port: u16, user: &str) -> Wire {
        let mut wire = Wire::connect(port);
        wire.send(&startup(VERSION_3_0, user));
        wire
    }
}

impl<S: Read + Write> Wire<S> {
    pub fn send(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.write_all(bytes).unwrap();
        self
    }

    pub fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Reads a length and the bytes that it announces.
    pub fn read_body(&mut self) -> Vec<u8> {
        let length = u32::from_be_bytes(self.read(4).try_into().unwrap());
        self.read(length as usize - 4)
    }

    /// Reads until `ReadyForQuery`, and returns the last body of this kind, or the text of an error.
    pub fn finish(&mut self, wanted: u8) -> Result<Vec<u8>, String> {
        let mut found = Vec::new();
        loop {
            match (self.read(1)[0], self.read_body()) {
                (b'Z', _) => return Ok(found),
                (b'E', body) => return Err(String::from_utf8_lossy(&body).replace('\0', " ")),
                (b'R', body) if body != [0; 4] => return Err("a password is needed".to_owned()),
                (kind, body) if kind == wanted => found = body,
                _ => {}
            }
        }
    }

    /// Completes the login, and returns the cancel key.
    #[track_caller]
    pub fn logged_in(&mut self) -> Vec<u8> {
        self.finish(b'K').unwrap()
    }

    #[track_caller]
    pub fn assert_error(&mut self, sqlstate: &str, part: &str) {
        let error = self.finish(0).unwrap_err();
        crate::gateway::assert_contains(&error, &format!(" C{sqlstate} "));
        crate::gateway::assert_contains(&error, part);
    }

    #[track_caller]
    pub fn assert_ends(&mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
    }

    pub fn send_query(&mut self, query: &str) -> &mut Self {
        self.send(&message(b'Q', format!("{query}\0").as_bytes()))
    }

    pub fn value(&mut self, query: &str) -> String {
        String::from_utf8(self.send_query(query).finish(b'D').unwrap().split_off(6)).unwrap()
    }
}
