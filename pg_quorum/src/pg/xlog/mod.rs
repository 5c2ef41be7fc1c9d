//! The server's WAL: positions, checkpoints, waiting commits and a standby's redo.

pub mod control_file;
pub mod libpq;
pub mod light_checkpoint;
pub mod redo;
pub mod slots;
pub mod standby;
pub mod syncrep;
pub mod wal;
pub mod wal_buffers;
