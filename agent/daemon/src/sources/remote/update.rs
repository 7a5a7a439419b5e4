//! Builds the next version of the list's origins file from a response and the active version. No pool
//! can prevent the change of another.

use watchfire_config::Quotas;
use watchfire_config::generated::GeneratedFile;

use super::admission::Admission;
use super::departed::Departed;
use super::entries::Entries;
use super::groups::Pools;
use super::labels::Rules;
use super::previous::{ActiveList, Previous};
use super::response::{CORRECT_RESPONSE, Document};
use super::size::SHRINK_LIST;
use crate::sources::notices::Notices;
use crate::sources::poller::FetchError;

/// Everything besides the response on which the next version depends.
pub(super) struct Update<'a> {
    pub(super) rules: Rules<'a>,
    pub(super) quotas: &'a Quotas,
    pub(super) active: ActiveList,
    pub(super) entries: &'a Entries,
    pub(super) now_ms: u64,
}

impl Update<'_> {
    /// Adds the origins for the response `body` to `file`.
    ///
    /// # Errors
    ///
    /// Fails if `body` is not a JSON list of target groups, or is too large.
    pub(super) fn apply(
        self,
        body: &[u8],
        file: &mut GeneratedFile<'_>,
    ) -> Result<(Notices, Departed), FetchError> {
        let document = Document::from_response(body)
            .map_err(|cause| FetchError::new(cause, CORRECT_RESPONSE))?;
        let mut notices = Notices::default();
        let mut pools = Pools::convert(&[document], self.rules, file, &mut notices)
            .map_err(|cause| FetchError::new(cause, SHRINK_LIST))?;
        // Only the quotas need the targets that are still listed.
        let is_needed =
            |id: &_, target: &str| !self.quotas.is_empty() || !pools.contains(id, target);
        let entries = self.entries;
        let previous = &Previous::new(self.active, entries, is_needed);

        let invalid = Vec::from_iter(previous.targets().filter(|(id, active)| {
            active.departed_ms.is_none() && pools.is_invalid(id, &active.target)
        }));
        previous.restore(&invalid, &mut pools, file);
        let admission = Admission {
            quotas: self.quotas,
            previous,
            entries,
            file,
        };
        admission.refuse_over_quota(&mut pools, &mut notices);
        let departed = Departed::retain(&mut pools, previous, entries, file, self.now_ms);

        file.set_departed(departed.list_entries(&pools, &mut notices));
        pools.write(file, &mut notices);
        Ok((notices, departed))
    }
}
