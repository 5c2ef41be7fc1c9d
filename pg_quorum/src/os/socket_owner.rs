//! Finds the account that has opened a TCP socket in this network namespace (`proc_net_tcp.rst` of Linux 6.1).

use std::net::{IpAddr, SocketAddr};

/// How often to read the tables. They skip entries while other sockets close.
const ATTEMPTS: usize = 3;

/// Returns `None` if no process has such a socket.
pub fn find(own: SocketAddr, peer: SocketAddr) -> Option<u32> {
    let tables = [("/proc/net/tcp", false), ("/proc/net/tcp6", true)];
    tables.repeat(ATTEMPTS).into_iter().find_map(|(path, is_v6)| {
        let wanted = [column(own, is_v6)?, column(peer, is_v6)?];
        std::fs::read_to_string(path).ok()?.lines().find_map(|line| {
            let fields = Vec::from_iter(line.split_whitespace());
            let (uid, inode) = (fields.get(7)?, fields.get(9)?);
            (fields[1..3] == wanted && *inode != "0").then(|| uid.parse().ok())?
        })
    })
}

fn column(address: SocketAddr, is_v6: bool) -> Option<String> {
    let octets = match (address.ip().to_canonical(), is_v6) {
        (IpAddr::V4(ip), false) => ip.octets().to_vec(),
        (IpAddr::V4(ip), true) => ip.to_ipv6_mapped().octets().to_vec(),
        (IpAddr::V6(ip), true) => ip.octets().to_vec(),
        (IpAddr::V6(_), false) => return None,
    };
    let words = octets
        .as_chunks()
        .0
        .iter()
        .map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    Some(format!("{}:{:04X}", String::from_iter(words), address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_socket_has_an_owner_until_it_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let address = client.local_addr().unwrap();
        assert_eq!(find(address, server), Some(rustix::process::geteuid().as_raw()));
        drop(client);
        assert_eq!(find(address, server), None);
    }
}
