//! Saves an `ALTER SYSTEM` of the writer in the volume, before the command returns.

use std::time::Duration;

use anyhow::Result;
use pgdata::configuration::is_local_parameter;

use super::exchange::{Exchange, Role};
use super::{local_files, nodes};
use crate::{settings, shared};

/// How often to check whether the exchange of another process has ended.
pub(super) const LOCK_POLL: Duration = Duration::from_millis(10);

/// Runs after PostgreSQL has checked the command and written its file. `None` stands for `RESET ALL`. Without a quorum, the command
/// succeeds with a warning, because an operator may need it just then.
pub fn after_alter_system(name: Option<&str>) {
    if !settings::volume_settings() || shared::state().is_replica() || name.is_some_and(is_local_parameter) {
        return;
    }
    if let Err(error) = publish(name) {
        pgrx::warning!(
            "pg_quorum: only this server has the change until it can be saved in the volume: {error:#}"
        );
    }
}

fn publish(name: Option<&str>) -> Result<()> {
    let mut exchange = loop {
        if let Some(exchange) = Exchange::try_begin()? {
            break exchange;
        }
        std::thread::sleep(LOCK_POLL);
    };
    local_files::read_overrides(&mut exchange.state.local);
    exchange.state.altered.insert(name.map(str::to_owned));
    let attachment = nodes::current_attachment()?;
    let (mut exchange, contacted) = nodes::block_on(async move |transport| {
        let contacted = match nodes::connect(&attachment, &transport) {
            Ok(values) => exchange.contact(Role::Writer, &attachment, &values).await,
            Err(error) => Err(error),
        };
        (exchange, contacted)
    })?;
    exchange.check();
    exchange.write().without_reload().and(contacted)
}
