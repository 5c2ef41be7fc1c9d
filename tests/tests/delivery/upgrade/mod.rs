//! Upgrades from the builds of earlier releases, with the steps of docs/install/releases.md.

mod record;
mod rolling;
mod stopped;
mod transaction_state;
