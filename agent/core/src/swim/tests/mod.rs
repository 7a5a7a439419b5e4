//! Tests that run the membership protocol of whole POPs in virtual time.

mod hostile;
mod lifecycle;
mod mass;
mod mutations;
mod network;
mod properties;
mod slow;
mod world;
