//! The integration tests of the gossip messages.

mod decoding;
mod released;
