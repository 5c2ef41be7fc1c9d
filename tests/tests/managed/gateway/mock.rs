//! A real gateway between a mock supervisor and a server that the test plays. No node answers, and long polls never end.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::TIMEOUT;
use pg_quorum_tests::wait_for;
use proxy_header::Answer;
use serde_json::json;
use tempfile::TempDir;
use uuid::Uuid;

use crate::gateway::encryption::self_signed;
use crate::gateway::wire::{Wire, message};

pub struct State {
    pub routes: api::Routes,
    pub wakes: usize,
    /// Without it, wakes get no answer yet.
    pub wake_answer: Option<Result<api::Woken, api::Problem>>,
}

pub struct Mock {
    pub state: Arc<Mutex<State>>,
    pub directory: TempDir,
    url: String,
    server: TcpListener,
}

pub struct Gateway {
    pub port: u16,
    process: Child,
}

impl Mock {
    /// Has the database `shop`.
    pub fn start() -> Mock {
        let [http, server] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        server.set_nonblocking(true).unwrap();
        let certificate = self_signed("localhost");
        let route = api::Route {
            name: "shop".parse().unwrap(),
            volume: Uuid::new_v4(),
            key: "ab".repeat(32),
            token: None,
            allowed_networks: Vec::new(),
            ignored_roles: Vec::new(),
            is_managed: true,
            is_stopped: false,
        };
        let routes = api::Routes {
            version: "1".into(),
            nodes: Vec::new(),
            node_credentials: None,
            compute_authority: certificate.certificate.clone(),
            certificate,
            host: "localhost".into(),
            routes: vec![route],
        };
        let woken = api::Woken {
            host: "127.0.0.1".into(),
            port: server.local_addr().unwrap().port(),
        };
        let state = Arc::new(Mutex::new(State {
            routes,
            wakes: 0,
            wake_answer: Some(Ok(woken)),
        }));
        let mock = Mock {
            state: Arc::clone(&state),
            directory: TempDir::new().unwrap(),
            url: format!("http://{}", http.local_addr().unwrap()),
            server,
        };
        std::fs::write(mock.directory.path().join("token"), "secret").unwrap();
        std::thread::spawn(move || {
            for stream in http.incoming().flatten() {
                let state = Arc::clone(&state);
                std::thread::spawn(move || answer(&stream, &state));
            }
        });
        mock
    }

    pub fn gateway(&self, flags: &[&str]) -> Gateway {
        self.gateway_at(free_ports(2), flags)
    }

    /// The next port is for metrics.
    pub fn gateway_at(&self, port: u16, flags: &[&str]) -> Gateway {
        let process = Command::new(deployment::Binaries::locate().ours.join("quorum-gateway"))
            .current_dir(self.directory.path())
            .args(["--supervisor", &self.url, "--token-file=token", "--threads=2"])
            .args(flags)
            .arg(format!("--data-dir={port}"))
            .arg(format!("--listen=127.0.0.1:{port}"))
            .arg(format!("--metrics=127.0.0.1:{}", port + 1))
            .env("RUST_LOG", "error")
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let gateway = Gateway { port, process };
        wait_for("the gateway listens", TIMEOUT, || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        gateway.wait_for_metric("half_open_connections", 0);
        gateway
    }

    /// Returns the server's next connection.
    pub fn accept(&self) -> Wire {
        let mut accepted = None;
        wait_for("the gateway connects", TIMEOUT, || {
            accepted = self.server.accept().ok();
            accepted.is_some()
        });
        let (stream, _) = accepted.unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Wire(stream)
    }

    pub fn answer_header(&self, answer: Answer) -> Wire {
        let mut wire = self.accept();
        proxy_header::read(&wire.0).unwrap();
        wire.send(&[answer.to_byte()]);
        wire
    }

    /// Accepts a login, and returns the connection and its startup packet.
    pub fn admit(&self, key: &[u8]) -> (Wire, Vec<u8>) {
        let mut wire = self.answer_header(Answer::Accepted);
        let startup = wire.read_body();
        wire.send(&[message(b'R', &[0; 4]), message(b'K', key), message(b'Z', b"I")].concat());
        (wire, startup)
    }
}

fn answer(mut stream: &TcpStream, state: &Mutex<State>) {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request = String::from_iter(lines.take_while(|line| !line.is_empty()));
    let volume = state.lock().routes.routes[0].volume;
    let (status, body) = if request.contains("?known=") {
        return drop(stream.read_to_end(&mut Vec::new()));
    } else if request.contains("/routes") {
        (200, json!(state.lock().routes))
    } else if request.contains(&format!("/wake/{volume}")) {
        state.lock().wakes += 1;
        wait_for("the test answers a wake", TIMEOUT, || {
            state.lock().wake_answer.is_some()
        });
        match state.lock().wake_answer.as_ref().unwrap() {
            Ok(woken) => (200, json!(woken)),
            Err(problem) => (503, json!(problem)),
        }
    } else {
        (404, json!(api::Problem::not_found("no such volume")))
    };
    drop(stream.write_all(format!("HTTP/1.0 {status} Mock\r\n\r\n{body}").as_bytes()));
}

impl Gateway {
    pub fn wait_for_metric(&self, name: &str, value: usize) {
        let line = format!("\npg_quorum_gateway_{name} {value}\n");
        wait_for(&line, TIMEOUT, || {
            let mut scrape = Wire::connect(self.port + 1);
            scrape.send(b"GET /metrics HTTP/1.0\r\n\r\n");
            std::io::read_to_string(scrape.0).unwrap().contains(&line)
        });
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
