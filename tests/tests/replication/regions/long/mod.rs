//! Tests that run only when the suite is named.

mod bound;
mod doctor;
mod figures;
mod promotions;
mod rejoins;
mod relays;
mod replicas;
mod seeds;
mod service;
mod switchovers;
