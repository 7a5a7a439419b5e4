//! Computes the brake's inputs from this node's probed checks and from the references. A survey
//! scans all probed checks and changes no state.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{Time, Verdict};

use super::rules::{PerFamily, References, family_of};
use crate::mutations::{Mutation, Mutations};
use crate::ownership::checks::{Check, Checks, PathState};
use crate::ownership::config::{BrakeConfig, OwnershipConfig};
use crate::ownership::context::Ctx;
use crate::ownership::placement::roster::Roster;
use crate::ownership::placement::slot_view::verdict_slot;
use crate::ownership::second_opinion::self_doubt::unconfirmed_wait;
use crate::ownership::timeouts::{brake_extension, timeout_excess, timeout_period};
use crate::replica::Store;

/// The minimum number of probes that can show that this node's network works.
const REACHING_PROBES: u64 = 3;

/// A read-only view of all checks that this node probes, at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Survey<'a> {
    pub(super) now: Time,
    pub(super) config: &'a BrakeConfig,
    ownership: &'a OwnershipConfig,
    pub(super) checks: &'a Checks,
    roster: &'a Roster,
    store: &'a Store,
}

/// The time window in which probes and new failures are counted for the brake's failure ratio.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SurveyWindow {
    /// The window from the given time until now.
    Since(Time),
    /// A window that covers this node's recent failures and lasts at least the given duration,
    /// which is the longest window that peers report.
    Recent(Duration),
    /// The window from the failure that engaged the brake until now. Only ongoing failures count.
    Held(Time),
}

/// The number of failing checks that the brake keeps from turning Down, and the number of networks
/// that they are in.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeldChecks {
    pub(crate) checks: usize,
    pub(crate) networks: usize,
}

/// A check that counts towards the brake's failure ratio, with the state of its network path.
struct Sample<'a> {
    check: &'a Check,
    path: &'a PathState,
}

/// A summary of the checks whose probes currently time out. A check with a longer timeout detects
/// the same outage later, so its probe in flight must not count as a pass.
#[derive(Clone, Copy, Debug)]
struct ExpiredProbes {
    /// The mean configured timeout of the checks whose probes time out.
    timeout: Duration,
    /// The start time of the earliest of the probes that timed out.
    since: Time,
}

impl ExpiredProbes {
    /// Summarizes the checks whose probes time out. Returns `None` unless they are the majority of
    /// the failing checks.
    fn from_checks(checks: &Checks) -> Option<Self> {
        let (mut failing, mut expired) = (0, 0);
        let (mut sum, mut since) = (Duration::ZERO, Time::NEVER);
        for Sample { check, path } in checks.probed_checks().filter_map(as_sample) {
            failing += u32::from(path.failing);
            if path.failing && path.took >= check.meta.timeout {
                expired += 1;
                sum += check.meta.timeout;
                since = since.min(path.failed_at.unwrap_or(Time::NEVER));
            }
        }
        (2 * expired > failing).then(|| Self {
            timeout: sum / expired,
            since,
        })
    }

    /// Returns how much later `sample` would detect an outage than the checks that have already
    /// timed out, because its timeout is longer.
    fn detection_lag(self, sample: &Sample<'_>) -> Duration {
        sample.check.meta.timeout.saturating_sub(self.timeout) * u32::from(!sample.path.failing)
    }

    /// Returns `true` if the timeout of `sample` is too long for it to have detected the current
    /// outage by `now`.
    fn is_pending(self, sample: &Sample<'_>, checks: &Checks, now: Time) -> bool {
        let shows_within = checks.stretched_interval(sample.check) + sample.check.meta.timeout;
        !self.detection_lag(sample).is_zero() && now.since(self.since) < shows_within
    }
}

/// The probe and failure counts for the checks in one network. `probed` and `failed` are estimates,
/// in thousandths of a check.
#[derive(Clone, Copy, Debug, Default)]
struct Network {
    checks: u64,
    probed: u64,
    failed: u64,
}

impl Network {
    /// Sums the counts of the `networks` in the address `family`, once with each check weighted
    /// equally and once with each network weighted equally.
    fn sum_family(networks: &BTreeMap<u64, Self>, family: usize) -> FailureShare {
        let of_family = || (networks.iter()).filter(move |&(&id, _)| family_of(id) == family);
        let all = |part: fn(&Self) -> u64| {
            let sum = of_family().map(|(_, network)| part(network)).sum::<u64>();
            u32::try_from(sum).unwrap_or(u32::MAX)
        };
        let failing = of_family().filter(|(_, network)| network.failed > 0);
        FailureShare {
            window_ms: 0,
            probed: all(|network| network.probed),
            failed: all(|network| network.failed),
            networks_probed: all(|network| network.probed / network.checks.max(1)),
            networks_failed: all(|network| network.failed / network.checks.max(1)),
            networks: failing.fold(0, |bits, (id, _)| bits | network_bit(*id)),
        }
    }
}

/// Hashes `network` to one bit of a 64-bit set, by multiplicative hashing.
const fn network_bit(network: u64) -> u64 {
    1 << (network.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

/// Returns the probability, in thousandths, that a check with `interval` is probed in `window`.
fn probe_probability(window: Duration, interval: Duration) -> u64 {
    let part = window.as_micros() * 1_000 / interval.as_micros().max(1);
    u64::try_from(part).unwrap_or(u64::MAX).min(1_000)
}

impl<'a> Survey<'a> {
    pub(crate) fn new(ctx: &'a Ctx<'_>, roster: &'a Roster, checks: &'a Checks) -> Self {
        Self {
            now: ctx.now,
            config: &ctx.config.brake,
            ownership: ctx.config,
            checks,
            roster,
            store: ctx.store,
        }
    }

    pub(super) const fn mutations(&self) -> Mutations {
        self.ownership.mutations
    }

    /// Returns the start of the oldest failure in `family` that has neither ended nor become Down.
    pub(super) fn first_ongoing_failure(&self, family: usize) -> Option<Time> {
        let samples = self.checks.probed_checks().filter_map(as_sample);
        let failing = samples.filter(|it| it.family() == family && it.path.failing);
        failing.filter_map(|it| it.path.failed_at).min()
    }

    pub(super) fn peer_count(&self) -> usize {
        self.roster.members.live_count().saturating_sub(1)
    }

    pub(super) fn braked_peer_count(&self, family: usize) -> usize {
        self.roster.members.braked_count(self.roster.me, family)
    }

    /// Returns the counts of this node's probed and failing checks in `span`. Probe threads do not
    /// report every pass, so the number of probes is estimated from each check's current interval.
    pub(super) fn own_failure_counts(&self, span: SurveyWindow) -> PerFamily<FailureShare> {
        let lasts = match span {
            SurveyWindow::Since(since) | SurveyWindow::Held(since) => self.now.since(since),
            SurveyWindow::Recent(heard) => self.recent_window(span, heard),
        };
        let networks = self.counts_by_network(span, lasts.max(self.config.telling / 2));
        [0, 1]
            .map(|family| Network::sum_family(&networks, family))
            .map(|sum| FailureShare {
                window_ms: u32::try_from(lasts.as_millis()).unwrap_or(u32::MAX),
                failed: sum.failed.min(sum.probed),
                networks_failed: sum.networks_failed.min(sum.networks_probed),
                ..sum
            })
    }

    /// Returns when `sample` began to fail, if a regularly scheduled probe found that within
    /// `span`.
    fn first_failure(&self, span: SurveyWindow, sample: &Sample<'_>) -> Option<Time> {
        let path = sample.path;
        if self.is_triggered(sample) {
            return None;
        }
        let reach = match span {
            SurveyWindow::Since(since) | SurveyWindow::Held(since) => self.now.since(since),
            SurveyWindow::Recent(_) => self.config.window + path.took + sample.window_extension(),
        };
        path.failed_at.filter(|&at| self.now.since(at) <= reach)
    }

    /// Returns whether the last failure of `sample` was found by an early probe, not a scheduled
    /// one.
    const fn is_triggered(&self, sample: &Sample<'_>) -> bool {
        let mutations = self.ownership.mutations;
        sample.path.was_triggered && !mutations.is_enabled(Mutation::ReportsBiasTheBrake)
    }

    /// Returns whether `check`, which first failed at `since`, may reach Down before enough other
    /// checks have been probed to reveal an uplink failure.
    pub(super) fn outruns_schedule(&self, check: &Check, since: Time) -> bool {
        let was_triggered = check.probing().is_some_and(|it| it.path.was_triggered);
        self.config.enabled
            && (was_triggered || check.meta.interval > self.config.window)
            && self.now.since(since) < self.checks.stretched_interval(check)
    }

    /// Returns whether this node's checks of `family` span enough networks to engage the brake.
    pub(super) fn has_enough_networks(&self, family: usize) -> bool {
        let usable = (self.checks.probed_checks())
            .filter(|check| !check.is_down() && !check.is_silent_pass());
        let networks = usable.map(|check| check.meta.network);
        let networks = networks.filter(|&network| family_of(network) == family);
        let bits = networks.fold(0, |bits, network| bits | network_bit(network));
        bits.count_ones() >= self.config.networks
    }

    /// Returns the length of a window that lasts at least `least` and includes the start of each
    /// failure in `span`, clamped to the configured bounds.
    fn recent_window(&self, span: SurveyWindow, least: Duration) -> Duration {
        let (mut longest, mut extension) = (least, Duration::ZERO);
        for sample in self.checks.probed_checks().filter_map(as_sample) {
            if let Some(at) = self.first_failure(span, &sample) {
                longest = longest.max(self.now.since(at));
                extension = extension
                    .max(timeout_excess(sample.failure_duration()) + sample.window_extension());
            }
        }
        longest.clamp(self.config.telling, self.config.window + extension)
    }

    fn counts_by_network(&self, span: SurveyWindow, window: Duration) -> BTreeMap<u64, Network> {
        let expired = ExpiredProbes::from_checks(self.checks);
        let mut networks: BTreeMap<u64, Network> = BTreeMap::new();
        for sample in self.checks.probed_checks().filter_map(as_sample) {
            let network = networks.entry(sample.check.meta.network).or_default();
            let lag = expired.map_or(Duration::ZERO, |it| it.detection_lag(&sample));
            let part = probe_probability(
                window.saturating_sub(lag),
                self.checks.stretched_interval(sample.check),
            );
            network.checks += 1;
            network.probed += part;
            // A failure counts in full only if the schedule found it within the window. An earlier
            // or triggered one counts with the probability that the schedule would have found it.
            let is_held = matches!(span, SurveyWindow::Held(_));
            let is_first = self.first_failure(span, &sample).is_some();
            if is_first && (sample.path.failing || !is_held) {
                network.failed += 1_000;
            } else if sample.path.failing && (is_held || self.is_triggered(&sample)) {
                network.failed += part;
            }
        }
        networks
    }

    /// Returns whether the brake is enabled and transient failures indicate packet loss.
    pub(super) fn loses_packets(&self) -> bool {
        self.config.enabled && loses_packets(self.checks, self.now, self.config)
    }

    /// Returns the time that the checks of reference addresses need to turn Down on all members
    /// after an uplink failure. It covers two or three consecutive failures and a second opinion.
    pub(super) fn reference_wait(&self) -> Duration {
        let fails = self.checks.reference_checks().map(|check| {
            let timeout = check.meta.timeout;
            4 * timeout_period(self.checks.stretched_interval(check), timeout) + timeout
        });
        fails.max().unwrap_or_default() + self.config.review_period()
    }

    /// Returns how much longer a reference check takes to turn Down if no peer confirms its
    /// failure.
    pub(super) fn unconfirmed_wait(&self) -> Duration {
        let timeouts = self.checks.reference_checks().map(|it| it.meta.timeout);
        unconfirmed_wait(timeouts.max().unwrap_or_default(), self.ownership)
    }

    /// Returns the combined state of the reference addresses in `family`, or in both address
    /// families if `family` is `None`.
    pub(super) fn reference_state(&self, family: Option<usize>) -> References {
        let (mut up, mut all) = (0, 0);
        for check in self.checks.reference_checks() {
            if family.is_some_and(|family| family_of(check.meta.network) != family) {
                continue;
            }
            let authored = verdict_slot(check, self.store, self.roster);
            let verdict = authored.map(|authored| authored.slot.value.verdict);
            if verdict == Some(Verdict::Up) {
                up += 1;
            }
            all += usize::from(check.was_up);
        }
        match (up, all) {
            (_, 0) => References::None,
            (0, _) => References::Dead,
            (up, all) if 2 * up > all => References::Living,
            _ => References::Unsure,
        }
    }
}

impl Sample<'_> {
    const fn family(&self) -> usize {
        family_of(self.check.meta.network)
    }

    /// Returns the duration of the first failed probe, excluding this node's own stalls.
    fn failure_duration(&self) -> Duration {
        self.path.took.min(self.check.meta.timeout)
    }

    /// Returns how much longer this check's first failure stays in the brake's window. Slow
    /// failures take longer to cause a Down verdict, and must still be counted at that point.
    fn window_extension(&self) -> Duration {
        brake_extension(self.failure_duration()) * u32::from(self.path.failing)
    }
}

/// Returns whether at least a few probes have run after `since`, and most got a response. Passes
/// are not reported, so each check is assumed to have been probed once per interval.
pub(crate) fn can_reach_origins(checks: &Checks, now: Time, since: Time) -> bool {
    let (mut probed, mut failed) = (0, 0);
    for Sample { check, path } in checks.probed_checks().filter_map(as_sample) {
        // Only probes that started at least one timeout ago are known to have ended.
        let ended = now.since(since).saturating_sub(check.meta.timeout);
        let part = probe_probability(ended, checks.stretched_interval(check));
        probed += part;
        let fails = path.failing && path.failed_at.is_some_and(|at| at >= since);
        let weight = if path.was_triggered { part } else { 1_000 };
        failed += if fails { weight } else { 0 };
    }
    probed >= 1_000 * REACHING_PROBES && 2 * failed <= probed
}

/// Returns, for each address family, whether nearly all probed checks fail, in several networks. A
/// failure on this node is then no evidence about the origin.
pub(crate) fn find_dead_paths(checks: &Checks, now: Time, config: &BrakeConfig) -> PerFamily<bool> {
    let expired = ExpiredProbes::from_checks(checks);
    let mut all = [0_u64; 2];
    let mut dark: PerFamily<Vec<u64>> = PerFamily::default();
    for sample in checks.probed_checks().filter_map(as_sample) {
        let is_pending = expired.is_some_and(|it| it.is_pending(&sample, checks, now));
        all[sample.family()] += u64::from(!is_pending);
        if sample.path.failing {
            dark[sample.family()].push(sample.check.meta.network);
        }
    }
    [0, 1].map(|family| {
        let networks: BTreeSet<_> = dark[family].iter().collect();
        networks.len() >= config.networks as usize
            && dark[family].len() as u64 * 1_000 >= all[family] * config.share_of_few
    })
}

/// Returns whether enough `checks` have recently failed and recovered to indicate packet loss.
pub(super) fn loses_packets(checks: &Checks, now: Time, config: &BrakeConfig) -> bool {
    let (mut all, mut recovered) = (0_u64, 0_u64);
    for sample in checks.probed_checks().filter_map(as_sample) {
        all += 1;
        let is_recent = |at: Time| now.since(at) < 2 * config.window;
        recovered += u64::from(sample.path.recovered_at.is_some_and(is_recent));
    }
    recovered > 1 && recovered * 1_000 >= all * config.lossy
}

/// Returns whether any origin of `family` responded to this node's last probe of it.
pub(super) fn has_any_response(checks: &Checks, family: usize) -> bool {
    let mut all = checks.probed_checks().filter_map(as_sample);
    all.any(|sample| sample.family() == family && !sample.path.failing)
}

/// Counts the failing checks that are not Down, in the families that are `held`.
pub(crate) fn count_held_checks(checks: &Checks, held: PerFamily<bool>) -> HeldChecks {
    let failing = checks.probed_checks().filter_map(as_sample);
    let networks: Vec<u64> = failing
        .filter(|sample| sample.path.failing && held[sample.family()])
        .map(|sample| sample.check.meta.network)
        .collect();
    let distinct: BTreeSet<_> = networks.iter().collect();
    HeldChecks {
        checks: networks.len(),
        networks: distinct.len(),
    }
}

/// Returns whether `check` counts towards the failure ratio and its last probe got no response.
pub(crate) fn is_path_failing(check: &Check) -> bool {
    as_sample(check).is_some_and(|sample| sample.path.failing)
}

/// Returns whether `check` counts towards the failure ratio, and is failing or has a pending Down.
pub(crate) fn is_failing_or_pending_down(check: &Check) -> bool {
    let measured = check.probing().and_then(|probing| probing.measured);
    let down = measured.is_some_and(|it| it.verdict == Verdict::Down);
    as_sample(check).is_some_and(|sample| sample.path.failing || down)
}

/// Returns `check` as a sample for the brake's failure ratio. Returns `None` if this node has not
/// measured it, if it is Down, if its failure was accepted as real, or if it passes without a
/// response and so does not test the network path.
fn as_sample(check: &Check) -> Option<Sample<'_>> {
    let probing = check.probing().filter(|it| !it.path.is_accepted)?;
    (!check.is_down() && probing.measured.is_some() && !check.is_silent_pass()).then_some(Sample {
        check,
        path: &probing.path,
    })
}

#[cfg(test)]
mod tests {
    use watchfire_wire::Reason;

    use super::*;

    #[test]
    fn each_network_has_weight_one_regardless_of_its_size() {
        let network = |checks, failed| Network {
            checks,
            probed: checks * 400,
            failed,
        };
        let networks = BTreeMap::from([(1, network(5_000, 5_000 * 400)), (2, network(2, 0))]);
        let sum = Network::sum_family(&networks, 0);
        assert_eq!((sum.networks_probed, sum.networks_failed), (800, 400));
        assert_eq!((sum.probed, sum.failed), (2_000_800, 2_000_000));
        assert_eq!(sum.networks.count_ones(), 1);
    }

    #[test]
    fn only_the_first_probe_without_a_response_starts_a_failure_streak() {
        let now = Time::from_millis(10_000);
        let took = Duration::from_millis(500);
        let record = |path: &mut PathState, good, reason: Reason| {
            path.on_probe(now, good, reason.cause(), took)
        };
        let mut path = PathState::default();
        assert!(!record(&mut path, true, Reason::BadStatus) && !path.failing);
        assert!(record(&mut path, true, Reason::ConnectTimeout));
        assert_eq!(path.failed_at, Some(Time::from_millis(9_500)));
        assert!(!record(&mut path, true, Reason::ConnectTimeout));
        assert!(!record(&mut path, true, Reason::Passed));
        assert_eq!(path.recovered_at, Some(now));
        assert!(!record(&mut path, false, Reason::ConnectTimeout), "is Down");
        let mut path = PathState::default();
        assert!(!record(&mut path, true, Reason::Silent));
        assert!(!path.failing && path.recovered_at.is_none());
    }
}
