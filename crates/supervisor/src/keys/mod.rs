//! The supervisor's keys, and the passwords, tokens and certificates that come from them.
//!
//! * `secret`: the directory of keys, which is all that needs a backup
//! * `issuer`: the credentials of computes and gateways
//! * `node_access`: the supervisor's own credentials for the nodes
//! * `renewal`: when to issue a credential again

mod issuer;
mod node_access;
mod renewal;
mod secret;
#[cfg(test)]
mod tests;

pub use issuer::{Keys, Options};
pub(crate) use secret::create_private_dir;
