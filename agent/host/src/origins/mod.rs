//! The configured origins, their checks, and changes to them.

pub(crate) mod addresses;
pub(crate) mod catalogue;
pub(crate) mod change;
pub(crate) mod check_record;
pub(crate) mod combine;
pub(crate) mod declared;
pub(crate) mod destination_load;
pub mod group;
pub use addresses::per_address;
mod records;
