//! The supervisor of databases: see `quorum-supervisor --help`.

use std::process::ExitCode;

fn main() -> ExitCode {
    supervisor::main()
}
