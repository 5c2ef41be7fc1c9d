//! The gateway: in front of real servers, and of mocks for the answers that real ones give only by chance.

mod encryption;
mod failovers;
mod limits;
mod long;
mod mock;
mod retries;
mod sessions;
mod sleepers;
mod unmanaged;
pub mod wire;

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}
