//! What a node does about its own lateness: where others can, it gives checks up or away,
//! a few at a time.

use watchfire_wire::Time;

use crate::ownership::checks::CheckIx;
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::Load;

/// How long this node has been late, and what it has given up for that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lateness {
    /// While it is late: from when on this is no moment's trouble.
    lasting_at: Option<Time>,
    /// Before this it gives nothing more up.
    give_up_at: Time,
    /// Where the search for the next check to give away begins.
    last: CheckIx,
}

impl Lateness {
    /// A late node looks after its lateness from time to time.
    pub(crate) fn next_timeout(&self) -> Time {
        let at = self.lasting_at;
        at.map_or(Time::NEVER, |at| at.max(self.give_up_at))
    }

    /// It has been late, without a break, for so long that this is no moment's trouble.
    pub(crate) fn lasts(&self, now: Time, load: Load, config: &OwnershipConfig) -> bool {
        self.lasting_at(now, load, config)
            .is_some_and(|at| at <= now)
    }

    /// This node is late, or not. True if it is to give a check away.
    pub(crate) fn note(&mut self, now: Time, load: Load, config: &OwnershipConfig) -> bool {
        self.lasting_at = self.lasting_at(now, load, config);
        self.lasts(now, load, config) && self.may_give_up(now, load.late, config)
    }

    /// Nothing is noted while all is calm, so what was noted last may be of an earlier lateness.
    fn lasting_at(&self, now: Time, load: Load, config: &OwnershipConfig) -> Option<Time> {
        let noted = self.lasting_at.unwrap_or(now + config.late_long);
        load.late
            .then(|| noted.max(load.behind_since + config.late_long))
    }

    /// A late node gives up little at a time: its lateness excuses the probes
    /// that it hit.
    pub(crate) fn may_give_up(&mut self, now: Time, late: bool, config: &OwnershipConfig) -> bool {
        if !late {
            return true;
        }
        if self.give_up_at > now {
            return false;
        }
        self.give_up_at = now + config.late_pace;
        true
    }

    /// The next of so many checks that might be given away, one after the other.
    pub(crate) const fn next(&mut self, many: CheckIx) -> CheckIx {
        self.last = (self.last + 1) % many;
        self.last
    }
}
