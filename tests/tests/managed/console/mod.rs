//! The console in Chromium, and the API under schemathesis, both against real nodes and servers.
//!
//! `PG_QUORUM_TEST_SCREENSHOTS` names a directory for pictures of the console's pages.

mod browser;
mod schema;
