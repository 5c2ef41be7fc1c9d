//! The metrics of a running node, with their types and labels.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::listing::Listing;

pub fn scrape(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connect to the metrics endpoint");
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    assert_eq!(head.split(' ').nth(1), Some("200"), "{head}");
    body.to_owned()
}

pub fn list(address: &str, listing: &mut Listing) {
    let text = scrape(address);
    listing.add("route GET /metrics".to_owned());
    for line in text.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            listing.add(format!("metric {}", declaration.replace(' ', ": ")));
        } else if !line.starts_with('#')
            && let Some((name, labels)) = line.split_once('{')
        {
            for (label, _) in labels.split("\",").filter_map(|pair| pair.split_once('=')) {
                listing.add(format!("metric {name}{{{label}}}"));
            }
        }
    }
}
