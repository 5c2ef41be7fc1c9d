//! A database with several sites, each of which writes, and their journal.

mod bank;
mod main_path;
mod rig;

mod long {
    mod applications;
    mod conflicts;
    mod failures;
    mod isolation;
    mod membership;
    mod refusals;
    mod regression;
}
