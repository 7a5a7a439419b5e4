//! The files that hold the agent's secrets, and the user that can read them.

pub mod admin_token;
pub mod gossip_key;
pub mod service_user;
