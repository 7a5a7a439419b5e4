//! Loads most origins in small parts at startup, so that they are never all in memory in unpacked
//! form.
//!
//! The first read examines only the origins that have a host name or can cause the rejection of a
//! file. If it rejects one, it examines all origins instead.

use watchfire_config::{AgentConfig, FileOrigins, OriginSet, Scope, merge};

use super::OriginsFileReader;

/// The number of origins after which a part ends. Such a part stays in the CPU's cache.
const PART_ORIGINS: usize = 256;

impl OriginsFileReader {
    /// Lets the first read omit the origins that are unrelated to those of other segments. The caller
    /// must then call [`load_deferred`](Self::load_deferred).
    pub(crate) const fn defer_unrelated_origins(&mut self) {
        self.defers = true;
    }

    /// Passes the active origins that are not in `scope`, the scope of the first read, to `apply`.
    /// No two parts have a name, a check or a host name in common.
    pub(crate) fn load_deferred(
        &mut self,
        scope: &Scope,
        agent: &AgentConfig,
        mut apply: impl FnMut(OriginSet),
    ) {
        let (files, refusal_for) = (self.active_files(), agent.refusal_checker());
        let mut segments = files
            .iter()
            .flat_map(|it| it.parts_outside(scope))
            .peekable();
        while segments.peek().is_some() {
            let (mut part, mut count) = (Vec::<FileOrigins>::new(), 0);
            while let Some(segment) = segments.next_if(|_| count < PART_ORIGINS) {
                count += segment.origins.len();
                part.push(segment);
            }
            let set = merge(&Vec::from_iter(&part), &refusal_for);
            let set = set.expect("only related origins can conflict");
            if let Some(baseline) = &mut self.baseline {
                baseline.always_examine(&set);
            }
            apply(set);
        }
    }
}
