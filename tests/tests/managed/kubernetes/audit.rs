//! The operator's requests, as the API server has logged them. No other pod has a token.

use std::fs::File;
use std::io::{BufRead, BufReader};

use pg_quorum_tests::kubernetes::{ControlPlane, text};
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    pub verb: String,
    /// Such as `pods/NAME/status`. The names of events are left out, because each is new.
    pub object: String,
    pub code: u64,
}

impl Request {
    /// Renewals of the Lease do not count.
    pub fn is_write(&self) -> bool {
        match self.verb.as_str() {
            "get" | "list" | "watch" => false,
            "update" => !self.object.starts_with("leases/"),
            _ => true,
        }
    }
}

/// Returns the requests so far. After `None`, it continues with later ones.
pub struct Audit {
    log: BufReader<File>,
    partial_line: Vec<u8>,
}

impl Audit {
    pub fn open(plane: &ControlPlane) -> Audit {
        let log = File::open(plane.directory().join("audit.log")).expect("open the audit log");
        Audit {
            log: BufReader::new(log),
            partial_line: Vec::new(),
        }
    }
}

impl Iterator for Audit {
    type Item = Request;

    fn next(&mut self) -> Option<Request> {
        self.log
            .read_until(b'\n', &mut self.partial_line)
            .expect("read the audit log");
        self.partial_line.pop_if(|last| *last == b'\n')?;
        let event: Value =
            serde_json::from_slice(&std::mem::take(&mut self.partial_line)).expect("an audit event");
        let mut parts = ["resource", "name", "subresource"].map(|field| event["objectRef"][field].as_str());
        if parts[0] == Some("events") {
            parts[1] = None;
        }
        Some(Request {
            verb: text(&event["verb"]).to_owned(),
            object: Vec::from_iter(parts.into_iter().flatten()).join("/"),
            code: event["responseStatus"]["code"].as_u64().expect("a status code"),
        })
    }
}
