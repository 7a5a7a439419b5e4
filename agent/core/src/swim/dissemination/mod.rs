//! How news reaches everybody: pushed at once, and piggybacked on other messages. Whom both
//! miss finds it by comparing views.

pub(crate) mod pack;
mod piggyback;
mod push;

use watchfire_wire::message::swim::Rumor;
use watchfire_wire::{NodeId, Time};

use self::piggyback::Piggyback;
use self::push::Push;
use super::config::SwimConfig;
use super::context::Ctx;
use super::cooldown::Cooldown;
use super::members::Members;

/// What is still worth telling.
#[derive(Clone, Debug)]
pub(crate) struct Dissemination {
    piggyback: Piggyback,
    push: Push,
    /// Between two views that this node sends because another's digest differs.
    pub(crate) view_pause: Cooldown,
}

impl Dissemination {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            piggyback: Piggyback::default(),
            push: Push::new(now),
            view_pause: Cooldown::new(Time::ZERO),
        }
    }

    /// This rumor rides on other messages from now on.
    pub(crate) fn tell(&mut self, rumor: Rumor) {
        self.piggyback.tell(rumor);
    }

    /// The same, and it is pushed at once.
    pub(crate) fn announce(&mut self, rumor: Rumor) {
        self.push.add(rumor.about.node);
        self.piggyback.tell(rumor);
    }

    /// The same, before all other news: it takes a wrong suspicion back.
    pub(crate) fn announce_first(&mut self, rumor: Rumor) {
        self.push.add_first(rumor.about.node);
        self.piggyback.tell(rumor);
    }

    /// Adds rumors of at most so many bytes to a message that goes out. Each counts as told.
    pub(crate) fn ride(
        &mut self,
        budget_bytes: usize,
        config: &SwimConfig,
        living: usize,
        rumors: &mut Vec<Rumor>,
    ) {
        self.piggyback
            .ride(budget_bytes, tellings(config, living), rumors);
    }

    /// When urgent news is pushed.
    pub(crate) fn next_push(&self) -> Time {
        self.push.next()
    }

    /// Pushes what is urgent, unless the last push was only just now or there
    /// is no room for it. What has to wait rides on pings and acks meanwhile.
    pub(crate) fn push(&mut self, ctx: &mut Ctx<'_>, me: NodeId, members: &Members) {
        if self.push.next() <= ctx.now {
            let tellings = tellings(&ctx.shared.config, members.living());
            self.push
                .send(ctx, me, members, &mut self.piggyback, tellings);
        }
    }
}

/// How many times a rumor is told.
fn tellings(config: &SwimConfig, living: usize) -> u32 {
    config.retransmit_mult * ((living + 1).ilog10() + 1)
}
