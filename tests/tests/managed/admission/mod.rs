//! The server's part of sleeping and waking: headers of gateways, admission, activity, and a hibernated cache.

mod activity;
mod headers;
mod hibernation;
mod long;
mod setup;
