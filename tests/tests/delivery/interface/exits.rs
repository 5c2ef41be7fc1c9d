//! Exit statuses, observed by running the programs.

use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, ExitStatus, Output, Stdio};

use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::TIMEOUT;
use pg_quorum_tests::wait_for;
use rustix::process::{Pid, Signal, kill_process};

use super::listing::Listing;

/// Runs a command once. The title names the command, and the circumstances unless it is meant to succeed.
pub fn list(title: &str, command: &mut Command, listing: &mut Listing) -> Output {
    let output = command.output().expect(title);
    // This explains a changed status if the test fails. Usage errors would drown it.
    if !matches!(output.status.code(), Some(0 | 2)) {
        let said = if output.stderr.is_empty() {
            &output.stdout
        } else {
            &output.stderr
        };
        let words = String::from_utf8_lossy(said);
        eprintln!("{title}: {}", Vec::from_iter(words.split_whitespace()).join(" "));
    }
    add(title, output.status, listing);
    output
}

/// Repeats a report until it succeeds, because a busy machine causes passing problems.
pub fn list_success(title: &str, command: &mut Command, listing: &mut Listing) -> Output {
    let mut success = None;
    wait_for(&format!("{title} succeeds"), TIMEOUT, || {
        success =
            Some(list(title, command, &mut Listing::default())).filter(|output| output.status.success());
        success.is_some()
    });
    success
        .inspect(|output| add(title, output.status, listing))
        .unwrap()
}

/// Starts a server while its port is taken, and then again to stop it with SIGTERM.
pub fn list_server(program: &str, command: &mut Command, listing: &mut Listing) {
    let address = format!("127.0.0.1:{}", free_ports(1));
    let occupant = TcpListener::bind(&address).unwrap();
    list(
        &format!("{program} (port in use)"),
        command.args(["--listen", &address]),
        listing,
    );
    drop(occupant);
    let mut child = command.stdout(Stdio::null()).spawn().expect(program);
    wait_for(&format!("{program} serves"), TIMEOUT, || {
        assert_eq!(child.try_wait().unwrap(), None, "{program} has ended");
        probe(&address).is_ok()
    });
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    add(&format!("{program} (SIGTERM)"), child.wait().unwrap(), listing);
}

/// Waits until a server closes an empty connection. Its port opens before it has finished starting.
fn probe(address: &str) -> std::io::Result<usize> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_end(&mut Vec::new())
}

fn add(title: &str, status: ExitStatus, listing: &mut Listing) {
    let code = status.code().unwrap_or_else(|| panic!("{title}: {status}"));
    listing.add(format!("exit {title}: {code}"));
}
