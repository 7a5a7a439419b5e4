//! Scripted scenarios that each test one property of a whole POP in virtual time.

mod announced;
mod bounds;
mod evict;
mod garbled;
mod half_connected;
mod keys;
mod lifecycle;
mod mass_death;
mod opinions;
mod overrides;
mod seeds;
