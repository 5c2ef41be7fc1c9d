//! Pages as of an LSN: from an image and the records after it.

pub mod build_page;
pub mod chain;
pub mod read_pages;
pub mod stored_page;
pub mod take_copy;
pub mod unbuildable;
pub mod unchanged;
