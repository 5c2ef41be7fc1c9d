//! A client of PostgreSQL's protocol that shows each message of the server.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use deployment::Server;
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;

use crate::failovers::group::PATIENCE;

/// The fields of an error or notice that name a place in the server's source.
const SOURCE_FIELDS: &[u8] = b"FLR";

/// A message with a tag.
pub struct Message {
    pub tag: u8,
    pub body: Vec<u8>,
}

impl Message {
    pub fn read(stream: &mut impl Read) -> io::Result<Message> {
        let mut header = [0; 5];
        stream.read_exact(&mut header)?;
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        stream.read_exact(&mut body)?;
        Ok(Message { tag, body })
    }

    /// Reads up to and including the next `ReadyForQuery`, or up to the end of the connection.
    pub fn read_until_ready(stream: &mut impl Read) -> Vec<Message> {
        let mut messages = Vec::new();
        while let Ok(message) = Message::read(stream) {
            let is_last = message.tag == b'Z';
            messages.push(message);
            if is_last {
                break;
            }
        }
        messages
    }

    pub fn encode(&self) -> Vec<u8> {
        let length = self.body.len() as u32 + 4;
        [&[self.tag][..], &length.to_be_bytes(), &self.body].concat()
    }

    /// Returns the tag and the body as one line, without [`SOURCE_FIELDS`].
    fn show(&self) -> String {
        let body = if matches!(self.tag, b'E' | b'N') {
            let fields = self.body.split(|byte| *byte == 0);
            let fields =
                fields.filter(|field| field.first().is_some_and(|kind| !SOURCE_FIELDS.contains(kind)));
            Vec::from_iter(fields).join(&b'|')
        } else {
            self.body.clone()
        };
        format!("{} {}", char::from(self.tag), body.escape_ascii())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Simple,
    Extended,
    /// The extended protocol, with binary results.
    Binary,
}

pub struct Wire {
    stream: TcpStream,
    /// The ID of the session's process.
    pub pid: u32,
}

impl Wire {
    /// Opens a session with forwarding on, which means nothing on the writer.
    pub fn open(server: &Server) -> Wire {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("connect");
        stream.set_read_timeout(Some(PATIENCE)).expect("set a timeout");
        let mut request = BytesMut::new();
        let parameters = [("user", "postgres"), ("pg_quorum.forward_writes", "on")];
        frontend::startup_message(parameters, &mut request).expect("encode");
        stream.write_all(&request).expect("send");
        let greeting = Message::read_until_ready(&mut stream);
        let key = greeting
            .iter()
            .find(|message| message.tag == b'K')
            .expect("a login");
        let pid = u32::from_be_bytes(*key.body.first_chunk().expect("a process ID"));
        Wire { stream, pid }
    }

    /// Sends the statements in one message, or in one pipeline, and returns the answers. A statement that ends in
    /// `\bind A B …` has these parameters, and needs the extended protocol.
    pub fn run(&mut self, protocol: Protocol, statements: &[&str]) -> Vec<String> {
        const BIND: &str = " \\bind ";
        let mut request = BytesMut::new();
        if protocol == Protocol::Simple && !statements.iter().any(|statement| statement.contains(BIND)) {
            frontend::query(&statements.join("; "), &mut request).expect("encode");
            return self.exchange(&request);
        }
        for statement in statements {
            let (text, parameters) = statement.split_once(BIND).unwrap_or((statement, ""));
            frontend::parse("", text, [], &mut request).expect("encode");
            let write = |parameter: &str, buffer: &mut BytesMut| {
                buffer.extend_from_slice(parameter.as_bytes());
                Ok(IsNull::No)
            };
            let format = [i16::from(protocol == Protocol::Binary)];
            let bound = frontend::bind(
                "",
                "",
                [],
                parameters.split_whitespace(),
                write,
                format,
                &mut request,
            );
            assert!(bound.is_ok(), "cannot encode {statement}");
            frontend::describe(b'P', "", &mut request).expect("encode");
            frontend::execute("", 0, &mut request).expect("encode");
        }
        frontend::sync(&mut request);
        self.exchange(&request)
    }

    /// Calls a function without arguments by the fast path, as drivers do for large objects.
    pub fn call(&mut self, function: u32) -> Vec<String> {
        // No formats of arguments, no arguments, and a result in text.
        let body = [&function.to_be_bytes()[..], &[0; 6]].concat();
        self.exchange(&Message { tag: b'F', body }.encode())
    }

    fn exchange(&mut self, request: &[u8]) -> Vec<String> {
        // If the session has ended, there are no answers.
        let _ = self.stream.write_all(request);
        let messages = Message::read_until_ready(&mut self.stream);
        messages.iter().map(Message::show).collect()
    }
}
