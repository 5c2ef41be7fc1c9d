//! New directories: a compute's, which a first start fills, and an ordinary one for a stock server.

mod inheritance;
mod new_directory;
mod ordinary_directory;

pub use inheritance::Inheritance;
pub(crate) use new_directory::quoted;
pub use new_directory::{
    AuthMethod, NewDirectory, NewDirectoryError, ReplicaSettings, create_directory, give_away,
};
pub use ordinary_directory::OrdinaryDirectory;
