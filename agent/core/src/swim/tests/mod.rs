//! Whole POPs of memberships, stepped in virtual time.

mod hostile;
mod life;
mod mass;
mod network;
mod planted;
mod properties;
mod slow;
mod world;
