//! The files that hold the agent's secrets, and the user that can read them.

pub(crate) mod admin_token;
pub(crate) mod gossip_key;
pub(crate) mod service_user;
