//! A simple token bucket rate limiter.

#[doc(inline)]
pub use watchfire_wire::timing::TokenBucket;
