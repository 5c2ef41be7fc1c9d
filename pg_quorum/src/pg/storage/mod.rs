//! Pages, shared buffers and the functions of `md.c`.

pub mod buffers;
pub mod left_buffers;
pub mod md;
pub mod owners;
pub mod page;
