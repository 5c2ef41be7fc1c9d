//! The databases' volumes on the storage nodes.
