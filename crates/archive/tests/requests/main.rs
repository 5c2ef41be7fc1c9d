//! The archive's real code against a simulated store: every request fails once, uploaders and deleters run in every order,
//! and objects are lost or rot. `--nocapture` shows the table of failed requests.

mod claims;
mod deletion;
mod failures;
mod identity;
mod interleavings;
mod loans;
mod shares;
mod store;
mod world;
