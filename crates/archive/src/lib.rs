//! A volume's WAL and snapshots in an object store.
