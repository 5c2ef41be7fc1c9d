//! The supervisor's API admits only its tokens and refuses bad input, and `quorumctl database` works through it.

mod commands;
pub mod http;
mod long;
mod requests;
mod scopes;
mod tokens;
