//! Page requests to the nodes, and the epoch and LSN at which they are made.

mod epoch_check;
pub mod pages;
pub mod read_point;
