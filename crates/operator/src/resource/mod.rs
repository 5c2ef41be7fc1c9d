//! The resource `Database`.
//!
//! * `spec`: the fields that a user writes, and their translation to and from a policy
//! * `values`: quantities, durations and lists, with the rules by which the API server checks them
//! * `status`: the fields that the operator writes
//! * `definition`: the CustomResourceDefinition

mod definition;
mod spec;
mod status;
mod values;

pub use definition::definition;
pub use spec::{Database, DatabaseSpec, DeletionPolicy, OperationSpec, Source};
pub use status::{APPLIED, DatabaseStatus, READY, State};
pub use values::{Period, Quota};
