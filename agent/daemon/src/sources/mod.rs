//! Where origins come from, and how a change becomes active.
//!
//! Every [`OriginSource`](source::OriginSource) provides origins files: the operator writes
//! those of [`patterns`], and the agent generates those of [`remote`], [`proxy`], [`follow`] and
//! [`added`]. One reader, [`files`], then applies the same validation, quotas and fallback to the last valid
//! content to all of them. To add a source, implement the trait and list it in [`all_sources`]. A
//! source that polls a provider uses a [`poller`].

mod active;
pub(crate) mod added;
pub mod briefing;
mod diff;
pub mod files;
pub mod follow;
pub mod loader;
mod notices;
mod patterns;
mod poller;
mod proxy;
mod read;
mod read_scheduler;
mod registry;
pub(crate) mod reload;
pub mod remote;
pub(crate) mod request;
mod restart;
mod source;

pub use self::registry::all_sources;
