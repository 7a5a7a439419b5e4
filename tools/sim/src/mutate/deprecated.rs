//! Deprecated aliases that keep released names working.

use super::*;

#[deprecated(note = "renamed to `MutationTest`")]
#[doc(hidden)]
pub type Hunt = MutationTest;

#[deprecated(note = "renamed to `MutationResult`")]
#[doc(hidden)]
pub type Catch = MutationResult;

#[deprecated(note = "renamed to `standard_test_for`")]
#[doc(hidden)]
#[must_use]
pub fn hunt(mutation: Mutation) -> MutationTest {
    standard_test_for(mutation)
}

#[deprecated(note = "renamed to `storm_for`")]
#[doc(hidden)]
#[must_use]
pub fn storm(mutation: Mutation) -> Option<Storm> {
    storm_for(mutation)
}

#[deprecated(note = "renamed to `seed_limit`")]
#[doc(hidden)]
#[must_use]
pub fn runs(mutation: Mutation) -> u64 {
    seed_limit(mutation)
}

#[deprecated(note = "renamed to `test_mutation`")]
#[doc(hidden)]
#[must_use]
pub fn find(mutation: Mutation) -> MutationResult {
    test_mutation(mutation)
}
