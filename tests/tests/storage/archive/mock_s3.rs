//! A stand-in for S3 on the loopback address, which can be slow, silent or forbidding. Its listings are empty.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

const CHUNK_BYTES: usize = 64 << 10;

#[derive(Default)]
pub struct State {
    /// The pause after each 64 kB of a body.
    pub pause: Duration,
    /// The next request with this method takes effect, but gets no answer.
    pub swallows: Option<&'static str>,
    pub forbids_writes: bool,
    /// The request line and the headers of each request.
    pub heads: Vec<String>,
    pub received_bytes: usize,
    pub connections: usize,
    objects: BTreeMap<String, Vec<u8>>,
}

pub struct MockS3 {
    pub address: SocketAddr,
    pub state: Arc<Mutex<State>>,
}

impl MockS3 {
    pub fn start() -> MockS3 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (address, state) = (
            listener.local_addr().expect("an address"),
            Arc::<Mutex<State>>::default(),
        );
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                state.lock().connections += 1;
                std::thread::spawn(move || {
                    drop(serve(&stream, &state));
                    state.lock().connections -= 1;
                });
            }
        });
        MockS3 { address, state }
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let (mut reader, mut head, pause) = (BufReader::new(stream), String::new(), state.lock().pause);
    while reader.read_line(&mut head)? > 2 {}
    let [method, path, _] = head.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        return Ok(());
    };
    state.lock().heads.push(head.clone());
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    for chunk in body.chunks_mut(CHUNK_BYTES) {
        reader.read_exact(chunk)?;
        state.lock().received_bytes += chunk.len();
        std::thread::sleep(pause);
    }
    let (status, body) = answer(&mut state.lock(), method, path, body);
    if state
        .lock()
        .swallows
        .take_if(|swallowed| *swallowed == method)
        .is_some()
    {
        return reader.read_to_end(&mut Vec::new()).map(drop);
    }
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nContent-Length: {}\r\nETag: \"1\"\r\nLast-Modified: Sat, 01 Jan 2000 00:00:00 GMT\r\nConnection: close\r\n\r\n",
        body.len()
    )?;
    for chunk in body.chunks(CHUNK_BYTES).filter(|_| method != "HEAD") {
        stream.write_all(chunk)?;
        std::thread::sleep(pause);
    }
    Ok(())
}

fn answer(state: &mut State, method: &str, path: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
    match (method, state.objects.get(path)) {
        ("PUT", _) if state.forbids_writes => (
            403,
            "<Error><Code>AccessDenied</Code><Message>no policy allows s3:PutObject</Message></Error>".into(),
        ),
        ("PUT", Some(_)) => (412, Vec::new()),
        ("PUT", None) => {
            state.objects.insert(path.to_owned(), body);
            (200, Vec::new())
        }
        _ if path.contains("list-type") => (200, "<ListBucketResult></ListBucketResult>".into()),
        (_, Some(content)) => (200, content.clone()),
        (_, None) => (404, Vec::new()),
    }
}
