//! Secrets, certificates and tokens.
