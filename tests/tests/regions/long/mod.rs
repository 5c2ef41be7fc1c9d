//! Tests that run only when the suite is named.
