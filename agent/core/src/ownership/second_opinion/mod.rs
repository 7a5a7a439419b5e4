//! Second opinions: before a check turns Down, peers probe its origin and vote. [`rounds`] collects
//! the votes, [`tally`] evaluates them, and [`responder`] votes for other members.

pub(super) mod prompt;
pub(super) mod responder;
pub(super) mod rounds;
pub(super) mod tally;

use core::time::Duration;

use watchfire_wire::message::replica::Opinion;
use watchfire_wire::{NodeId, Time, Vote};

use self::rounds::{OpinionRounds, RoundEnv, RoundResult, RoundStart, Subject};
use self::tally::{Confirmation, Contact, Failure, Tally};
use super::checks::{CheckIx, Checks};
use super::config::timeout_excess;
use super::context::Ctx;
use super::path::{Paths, family_of};
use super::placement::roster::Roster;
use super::placement::slot_view::declining_members;
use crate::io::Event;
use crate::swim::limits::ISOLATION_LINGER;

/// The second opinions that this node has requested.
#[derive(Clone, Debug)]
pub(crate) struct SecondOpinions {
    pub(crate) rounds: OpinionRounds,
    pub(crate) tally: Tally,
    pub(crate) prompt: prompt::PromptVotes,
}

/// The members that can vote in a second opinion, and the checks that they can vote on.
#[derive(Clone, Copy)]
pub(crate) struct VoterPool<'a> {
    pub(crate) roster: &'a Roster,
    pub(crate) checks: &'a Checks,
    pub(crate) paths: &'a Paths,
}

impl SecondOpinions {
    /// Creates the second-opinion state, with request numbers that count up from `first`.
    pub(crate) fn with_first_request_id(first: u64) -> Self {
        Self {
            rounds: OpinionRounds::with_first_request_id(first),
            tally: Tally::default(),
            prompt: prompt::PromptVotes::default(),
        }
    }

    /// Asks peers to confirm that the check at `ix` is Down, unless a request is already pending.
    /// Returns `true` if there is no peer to vote and this node may decide alone now.
    pub(crate) fn request_opinion(
        &mut self,
        ctx: &mut Ctx<'_>,
        pool: VoterPool<'_>,
        ix: CheckIx,
    ) -> bool {
        if self.start_round(ctx, pool, ix) != RoundStart::NoPeers {
            return false;
        }
        let round = RoundResult::without_peers(ix, ctx.now);
        self.decide_down(ctx, pool, &round) != Confirmation::Held
    }

    /// Starts a round on the check at `ix`, unless one is running.
    pub(crate) fn start_round(
        &mut self,
        ctx: &mut Ctx<'_>,
        pool: VoterPool<'_>,
        ix: CheckIx,
    ) -> RoundStart {
        let subject = pool.round_subject(ix, ctx.now);
        let start = pool.with_round_env(ctx, |env| self.rounds.start_round(env, subject));
        ctx.counters.second_opinions += u64::from(start == RoundStart::Running { new: true });
        start
    }

    /// Returns the votes of a finished early round on `ix`, if they are recent and unanimous. Any
    /// other result is discarded, because the origin may have changed during the deciding probe.
    pub(crate) fn take_early_votes(
        &mut self,
        ctx: &mut Ctx<'_>,
        ix: CheckIx,
        checks: &Checks,
    ) -> Option<(u8, u8)> {
        let round = self.rounds.early.remove(&ix)?;
        let is_recent = ctx.now.saturating_duration_since(round.requested_at)
            <= ctx.config.opinion_deadline(checks[ix].meta.timeout, true);
        // If all voters abstain on an announced address, the result is a lone Down.
        let is_decisive = round.complete && (round.agreed > 0 || checks[ix].is_announced());
        if !is_recent || !is_decisive || round.dissented > 0 {
            return None;
        }
        ctx.emit_event(Event::Opinions(checks[ix].id, round.votes));
        Some((round.agreed, 0))
    }

    /// Records a vote from the peer `from`. Returns the round's result if the vote completes it.
    pub(crate) fn on_vote_received(
        &mut self,
        ctx: &Ctx<'_>,
        pool: VoterPool<'_>,
        from: NodeId,
        opinion: Opinion,
    ) -> Option<RoundResult> {
        // A flaky origin passes for some members by chance, which casts no doubt on this node's route.
        let is_flaky = |ix| pool.checks[ix].is_known_to_hang(ctx.now);
        if opinion.answer == Vote::Pass
            && !pool.checks.index_of(opinion.check).is_some_and(is_flaky)
        {
            self.tally.pass_voted_at = Some(ctx.now);
        }
        pool.with_round_env(ctx, |env| self.rounds.on_vote_received(env, from, opinion))
    }

    /// Counts the departed `node` as abstaining, and returns the second opinions that this
    /// completes.
    pub(crate) fn on_peer_departed(
        &mut self,
        ctx: &Ctx<'_>,
        pool: VoterPool<'_>,
        node: NodeId,
    ) -> Vec<RoundResult> {
        pool.with_round_env(ctx, |env| self.rounds.on_peer_departed(env, node))
    }

    /// Resends unanswered vote requests, and returns the second opinions that have ended.
    pub(crate) fn tick(&mut self, ctx: &Ctx<'_>, pool: VoterPool<'_>) -> Vec<RoundResult> {
        pool.with_round_env(ctx, |env| self.rounds.tick(env))
    }

    /// Logs the votes of the finished `round`, and returns whether they confirm the Down verdict.
    pub(crate) fn conclude_round(
        &mut self,
        ctx: &mut Ctx<'_>,
        pool: VoterPool<'_>,
        mut round: RoundResult,
    ) -> Confirmation {
        let check = pool.checks[round.ix].id;
        ctx.emit_event(Event::Opinions(check, core::mem::take(&mut round.votes)));
        if round.dissented > 0 {
            ctx.emit_event(Event::Dissent(check));
        } else if round.agreed == 0 {
            ctx.counters.second_opinions_silent += 1;
        }
        let finding = self.decide_down(ctx, pool, &round);
        match finding {
            Confirmation::Held => ctx.counters.downs_held += 1,
            Confirmation::Overruled(_) => ctx.counters.overruled += 1,
            Confirmation::Confirmed(_) => {}
        }
        finding
    }

    /// Decides from the votes of `round` whether the check is Down. Schedules another round if the
    /// votes are inconclusive.
    fn decide_down(
        &mut self,
        ctx: &Ctx<'_>,
        pool: VoterPool<'_>,
        round: &RoundResult,
    ) -> Confirmation {
        let subject = Subject {
            skip: round.skip,
            ..pool.round_subject(round.ix, round.since)
        };
        let members = &pool.roster.members;
        // Gossip that arrived just after the request is no evidence about the time since then.
        let isolated_after =
            (ctx.now.saturating_duration_since(round.requested_at) / 2).max(ctx.config.backup_wait);
        // A member that has just joined is not counted yet.
        let is_alone = members.live_count() <= 1;
        let contact = if is_alone && members.next_timeout() == Time::NEVER {
            Contact::Alone
        } else if is_alone
            || members.suspects_most()
            || recent_silence(ctx, subject.timeout) >= isolated_after
        {
            Contact::Isolated
        } else {
            Contact::Normal
        };
        let check = &pool.checks[round.ix];
        let failure = if check.has_error_response() {
            Failure::Response
        } else if check.streak().is_some()
            && pool.paths.may_be_silent(family_of(check.meta.network))
        {
            Failure::TotalSilence
        } else {
            Failure::Silence
        };
        let finding = self
            .tally
            .decide_down(ctx.now, round, contact, (subject.timeout, failure));
        if finding == Confirmation::Held {
            // If no other member has the check, the abstentions only show that this node's network works.
            let is_connected = contact == Contact::Normal && round.complete;
            // No member may be able to vote on an announced address, and its lone Down stays local.
            let needs_no_vote =
                check.is_announced() || pool.roster.is_only_holder(check, ctx.now, ctx.config);
            if is_connected && needs_no_vote {
                return Confirmation::Confirmed((0, round.dissented));
            }
            self.rounds.schedule_retry(ctx.now, subject, ctx.config);
        }
        finding
    }
}

/// Returns the time without a message from any member. An earlier silence also counts if it ended
/// so recently that the same outage may have failed a probe with this `timeout`.
fn recent_silence(ctx: &Ctx<'_>, timeout: Duration) -> Duration {
    match ctx.last_silence {
        Some((ended, lasted))
            if ctx.now.saturating_duration_since(ended)
                < ISOLATION_LINGER + timeout_excess(timeout) =>
        {
            ctx.silence.max(lasted)
        }
        _ => ctx.silence,
    }
}

impl VoterPool<'_> {
    fn round_subject(&self, ix: CheckIx, since: Time) -> Subject {
        let check = &self.checks[ix];
        Subject {
            ix,
            check: check.id,
            timeout: check.meta.timeout,
            since,
            skip: 0,
        }
    }

    /// Calls `act` with a `RoundEnv` that selects voters among the other members that could own a
    /// check.
    fn with_round_env<T>(&self, ctx: &Ctx<'_>, act: impl FnOnce(RoundEnv<'_>) -> T) -> T {
        let peers = |ix: CheckIx, requested: &dyn Fn(NodeId) -> bool, room: usize| {
            let check = &self.checks[ix];
            let declined = declining_members(check, ctx.store, self.roster);
            let is_excluded = |node| declined.contains(&node) || requested(node);
            self.roster
                .select_voters(check, ctx.store, &is_excluded, room)
        };
        act(RoundEnv {
            now: ctx.now,
            config: ctx.config,
            late: ctx.load.late,
            peers: &peers,
        })
    }
}
