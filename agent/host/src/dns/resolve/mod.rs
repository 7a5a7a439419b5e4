//! The results of name resolution, which the [resolver](crate::dns) passes to
//! [`CheckAddresses`](crate::dns::check_addresses::CheckAddresses).

mod resolution;

pub(crate) use self::resolution::keep_lowest_addresses;
pub use self::resolution::{
    ADDRESSES, NameChange, NameTenants, QueryCounters, Resolution, ResolveConfig,
};
pub(crate) use self::resolution::{PersistedAddresses, RETRY_DELAY_MAX};
