//! Replicas in ordinary operation that goes wrong: forks of the volume, unequal settings, and writers that do not finish stopping.

mod fitness;
mod foreign_log;
mod giving_way;
mod new_role;
mod read_your_writes;
mod servers;
