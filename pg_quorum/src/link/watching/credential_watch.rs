//! Warns of credentials with which the server's next connection to a node would fail, now or soon.

use std::time::Duration;

use client::Transport;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use tls::ExpiryWarnings;
use types::VolumeId;

use crate::pg::report;

/// How often to check the files.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs as long as the runtime, which must be that of the link worker's main thread.
pub async fn run(volume: VolumeId, transport: Transport) {
    let (mut warnings, mut last_permitted) = (ExpiryWarnings::default(), volume);
    loop {
        for warning in warnings.due(&transport.expiries()) {
            warn(&warning);
        }
        if let Some(token) = &transport.token
            && let Ok(permitted) = token.volume()
        {
            if permitted != volume && permitted != last_permitted {
                let path = token.path().display();
                warn(&format!(
                    "the token in {path} is for volume {permitted}, not for {volume}"
                ));
            }
            last_permitted = permitted;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn warn(problem: &str) {
    report::log(
        PgLogLevel::WARNING,
        PgSqlErrorCode::ERRCODE_WARNING,
        format!("pg_quorum: {problem}"),
        |report| report.set_hint("Replace the file; see quorumctl pki. The server needs no restart."),
    );
}
