//! Deprecated aliases for the released names of this module.

use std::time::Duration;

use super::resolution::{NameTenants, PersistedAddresses, QueryCounters, RETRY_DELAY_MAX};

#[deprecated(note = "renamed to `RETRY_DELAY_MAX`")]
#[doc(hidden)]
pub const AGAIN_MAX: Duration = RETRY_DELAY_MAX;

#[deprecated(note = "renamed to `QueryCounters`")]
#[doc(hidden)]
pub type Queries = QueryCounters;

#[deprecated(note = "renamed to `PersistedAddresses`")]
#[doc(hidden)]
pub type Remembered = PersistedAddresses;

#[deprecated(note = "renamed to `NameTenants`")]
#[doc(hidden)]
pub type Wanted = NameTenants;
