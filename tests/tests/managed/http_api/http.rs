//! A plain HTTP client that sends exactly what a test says.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use api::Problem;
use pg_quorum_tests::service::{Service, TIMEOUT};

pub struct Http {
    address: String,
    headers: String,
}

#[derive(Debug)]
pub struct Response {
    /// 0 if the connection was closed without an answer.
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Http {
    pub fn anonymous(service: &Service) -> Http {
        Http {
            address: service.supervisor.process().address(),
            headers: String::new(),
        }
    }

    pub fn admin(service: &Service) -> Http {
        Http::anonymous(service).bearer(&token_in(&service.supervisor.admin_token_file()))
    }

    pub fn bearer(&self, token: &str) -> Http {
        self.with(&format!("Authorization: Bearer {token}"))
    }

    pub fn with(&self, header: &str) -> Http {
        Http {
            address: self.address.clone(),
            headers: format!("{}{header}\r\n", self.headers),
        }
    }

    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Sends a request such as `GET /`, without adding the body's length.
    pub fn begin(&self, request: &str, body: &str) -> TcpStream {
        let (mut stream, Http { address, headers }) = (self.connect(), self);
        let text =
            format!("{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n{body}");
        // A refusal may come before the end of the request.
        let _ = stream.write_all(text.as_bytes());
        stream
    }

    pub fn send(&self, request: &str, body: &str) -> Response {
        Response::read(
            self.with(&format!("Content-Length: {}", body.len()))
                .begin(request, body),
        )
    }

    pub fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {path}"), "")
    }
}

impl Response {
    pub fn read(mut stream: TcpStream) -> Response {
        let mut text = String::new();
        if let Err(error) = stream.read_to_string(&mut text) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        Response {
            status: head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap()),
            head: head.to_lowercase(),
            body: body.to_owned(),
        }
    }

    /// Checks that this is a `Problem` with the status, and returns its message.
    #[track_caller]
    pub fn problem(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{self:?}");
        assert!(self.head.contains("content-type: application/json"), "{self:?}");
        serde_json::from_str::<Problem>(&self.body).unwrap().message
    }
}

pub fn token_in(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap().trim().to_owned()
}
