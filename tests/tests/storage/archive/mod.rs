//! The archive and restores from it, with a folder and with a real S3 server. Requests that fail one by one are in
//! `crates/archive/tests`.

mod archived;
mod clones;
mod drills;
mod faults;
mod identity;
mod mock_s3;
mod moments;
mod needed;
mod one_member;
mod settings;
mod shares;
mod stores;
mod way_back;
