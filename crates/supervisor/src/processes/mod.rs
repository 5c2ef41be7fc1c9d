//! Computes as processes of this machine.
