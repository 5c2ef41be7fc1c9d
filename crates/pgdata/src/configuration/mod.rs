//! The parameters and access rules that a volume keeps for its servers. docs/databases/settings.md has the rules as users see them.
//!
//! * `value`: the value in the volume, and how a writer's changes are merged into it
//! * `local_names`: the parameters that stay with their server
//! * `state`: what one directory has received and published
//! * `copies`: local files that follow the volume

mod copies;
mod local_names;
mod state;
mod value;

pub use copies::ConfigurationFiles;
pub use local_names::is_local_parameter;
pub use state::{ConfigurationState, Difference};
pub use value::{
    AccessRules, Configuration, HBA, IDENT, PRELOAD, Parameters, is_own_library, libraries, line,
};

/// The role as which replicas authenticate with `pg_quorum.companion_login`. The user's name replaces it in the same memory, so it
/// has the greatest length that a name can have.
#[doc(hidden)]
pub const COMPANION_ROLE: &str = "quorum_companion_that_forwards_the_writes_of_a_replicas_session";
const _: () = assert!(COMPANION_ROLE.len() == 63);
/// The role as which the replicas of a managed database stream.
#[doc(hidden)]
pub const REPLICATION_ROLE: &str = "quorum_replica";
/// The end of the lines that an agent adds to the access rules, and the name of the map by which it logs in.
#[doc(hidden)]
pub const AGENT_MARK: &str = "# added by quorum-agent";
#[doc(hidden)]
pub const AGENT_MAP: &str = "quorum_agent";
