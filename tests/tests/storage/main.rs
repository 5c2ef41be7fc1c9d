//! Storage nodes and their volumes: faults, healing, shares, clones and the archive.

mod administration;
mod archive;
mod chaos;
mod clones;
mod doctor;
mod healing;
mod limits;
mod node_faults;
mod quorum_loss;
mod rebuild;
mod shares;
mod sim;
mod tls;
