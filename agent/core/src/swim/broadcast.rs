//! Lets the node spread a change of its checks in a batch instead of as gossip.
//!
//! One edit changes every member's profile. Gossip sends each of those rumors up to twelve times per
//! member, whereas a batch sends it once. A comparison of views repairs a lost batch.

use watchfire_wire::Time;
use watchfire_wire::message::batch::ChecksUpdate;
use watchfire_wire::message::swim::Profile;

use super::{Membership, Output, State};

impl Membership {
    /// Sets this node's profile if only its digest of checks differs, and returns the update that the
    /// caller must broadcast. Changes nothing and returns `None` otherwise.
    pub(crate) fn set_checks_for_broadcast(
        &mut self,
        now: Time,
        profile: &Profile,
        out: &mut Vec<Output>,
    ) -> Option<ChecksUpdate> {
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
        self.router
            .dissemination
            .expect_differing_views(now, self.router.shared.slowdown);
        Some(ChecksUpdate::new(self.actor(), self.incarnation(), checks))
    }

    /// Applies the `digests` of a batch, without gossiping them. Only alive members are updated,
    /// because a suspicion can raise an incarnation without bringing its profile.
    pub(crate) fn handle_broadcast_digests(
        &mut self,
        now: Time,
        digests: &[ChecksUpdate],
        out: &mut Vec<Output>,
    ) {
        if digests.is_empty() || self.has_stopped() {
            return;
        }
        self.router
            .dissemination
            .expect_differing_views(now, self.router.shared.slowdown);
        for update in digests.iter().filter(|it| it.incarnation < u32::MAX) {
            let (members, rng) = (&mut self.router.members, &mut self.router.shared.rng);
            if let Some(known) = members.get(update.node)
                && known.state == State::Alive
                && update.follows(known.actor, known.incarnation)
            {
                let mut member = known.clone();
                (member.incarnation, member.profile.checks) = (update.incarnation, update.checks);
                out.push(Output::ProfileChanged(member.actor));
                members.upsert(member, rng);
            }
        }
    }
}
