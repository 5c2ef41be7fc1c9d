//! An operator's routine work: new machines, credentials, host names, a node's settings, and the names of volumes.

mod copies;
mod credentials;
mod host_names;
mod node_process;
mod tool;
mod volume_names;
