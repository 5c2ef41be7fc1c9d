//! Tests that run only when the suite is named.

mod doctor;
mod promotions;
mod relays;
mod service;
mod switchovers;
