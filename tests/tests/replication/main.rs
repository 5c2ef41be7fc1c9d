//! Several servers: replicas, failovers, write forwarding, regions and sites.

mod descriptors;
mod failovers;
mod forwarding;
mod recovery;
mod regions;
mod replica_faults;
mod replica_reads;
mod replicas;
mod sites;
