//! The servers of a deployment, by number: 0 is the primary, the others are its replicas, until a failover.

use deployment::{Account, Binaries, DeploymentLayout, Server};

use super::record::Record;

/// The nodes' ports begin ten above the primary's.
pub const MOST_REPLICAS: u16 = 9;

/// Returns the place of a server, whether or not it exists.
pub fn server(
    layout: &DeploymentLayout,
    record: Record,
    number: u16,
    binaries: &Binaries,
    account: &Account,
) -> Server {
    let name = match number {
        0 => "primary".to_owned(),
        number => format!("replica-{number}"),
    };
    Server {
        pgdata: layout.compute(&name),
        port: record.primary_port() + number,
        log: layout.compute_log(&name),
        binaries: binaries.clone(),
        account: account.clone(),
    }
}
