//! Tests that run only when the suite is named.

mod bound;
mod doctor;
mod figures;
mod promotions;
mod relays;
mod service;
mod switchovers;
