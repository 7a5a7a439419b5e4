//! Lets the node spread a change of its checks in a batch instead of as gossip.
//!
//! One edit changes every member's profile. Gossip sends each of those rumors up to twelve times per
//! member, whereas a batch sends it once. A comparison of views repairs a lost batch.

use core::net::SocketAddr;

use watchfire_wire::Time;
use watchfire_wire::message::swim::{ArchivedRumor, Profile, Rumor};

use super::members::apply::Delivery;
use super::{Membership, Output};

impl Membership {
    /// Sets this node's profile if only its digest of checks differs, and returns the rumor that the
    /// caller must broadcast. Changes nothing and returns `None` otherwise.
    pub(crate) fn set_checks_for_broadcast(
        &mut self,
        now: Time,
        profile: &Profile,
        out: &mut Vec<Output>,
    ) -> Option<Rumor> {
        let (old, checks) = (self.profile(), profile.checks);
        if old.checks == checks
            || *profile
                != (Profile {
                    checks,
                    ..old.clone()
                })
        {
            return None;
        }
        // A queued rumor about this node may be a refutation, which must remain gossip.
        let (me, dissemination) = (self.actor().node, &self.router.dissemination);
        if dissemination.is_queued(me) {
            return None;
        }
        self.set_profile(now, profile.clone(), out);
        self.router.dissemination.withdraw(me);
        self.router.dissemination.expect_differing_views(now);
        Some(self.router.local.alive_rumor())
    }

    /// Applies the `rumors` of a batch from the member at `from`, without gossiping them.
    pub(crate) fn handle_broadcast_rumors(
        &mut self,
        now: Time,
        from: SocketAddr,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        if !rumors.is_empty() && !self.has_stopped() {
            self.detect_late_wakeup(now);
            self.router.dissemination.expect_differing_views(now);
            (self.router).apply_rumors(now, Some(from), rumors, Delivery::MemberList, out);
            self.flush_and_reschedule(now, out);
        }
    }
}
