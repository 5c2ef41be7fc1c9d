//! Tests that run only when the suite is named.

mod promotions;
mod relays;
mod switchovers;
