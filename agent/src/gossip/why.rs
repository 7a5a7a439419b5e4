//! What this agent knows of an origin's verdict, for people.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use watchfire_core::overrides::POP;
use watchfire_host::{OriginChecks, Refusal, Together};
use watchfire_probe::CheckSpec;
use watchfire_table::Entry;
use watchfire_wire::{CheckId, Unmeasured, Verdict};

use super::members::name_of;
use super::overrides::OverrideStatus;
use super::shell::Shell;
use super::timeout_advice::TimeoutAdvice;
use crate::names::NameStatus;
use crate::recorder::{AnswerRecord, DecisionHistory, ProbeRecord, Record};

/// Why an origin has its verdict: the shape of `watchfire why --json`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct Why {
    /// The origin's name.
    pub(crate) origin: String,
    /// Its check; of several the one that decides, with the verdict that all of them make.
    #[serde(flatten)]
    pub(crate) decides: CheckWhy,
    /// How many of its checks must pass, if it has several: `all`, `any` or `at least 2`.
    #[serde(default)]
    pub(crate) combine: Option<String>,
    /// Each of them, if it has several.
    #[serde(default)]
    pub(crate) checks: Vec<CheckWhy>,
    /// What an operator decided of it, which counts whatever the probes find.
    #[serde(default, rename = "override")]
    pub(crate) operator: Option<OverrideStatus>,
    /// The freeze of the POP, if it is frozen: the table keeps what it shows.
    #[serde(default)]
    pub(crate) frozen: Option<OverrideStatus>,
    /// Who told this agent of it, if no file of an operator's did: `added` at run time, or
    /// the URL of a control plane.
    #[serde(default)]
    pub(crate) told_by: Option<String>,
    /// Its last transitions, POP-wide, the oldest first.
    #[serde(default)]
    pub(crate) history: Vec<Record>,
}

impl Why {
    /// Returns whether the lookup of a check's name has not finished.
    pub(crate) fn awaits_name(&self) -> bool {
        let mut checks = self.checks.iter().chain([&self.decides]);
        checks.any(|check| check.is_unresolved)
    }

    /// Makes it what was known then, milliseconds since 1970: by the last transition that
    /// is kept of before, and what operators had decided.
    pub(crate) fn turn_back(&mut self, at_ms: u64, decisions: &DecisionHistory) {
        let in_force = |now: Option<OverrideStatus>, name: &str| {
            // What still is in force has been since it was decided.
            let still = now.filter(|it| it.at_ms <= at_ms);
            let once = || Some(OverrideStatus::of_once(name, decisions.at(name, at_ms)?));
            still.or_else(once)
        };
        self.operator = in_force(self.operator.take(), &self.origin);
        self.frozen = in_force(self.frozen.take(), POP);
        let decides = &mut self.decides;
        let Some(last) = self.history.last() else {
            let not_yet = Unmeasured::NotYet;
            (decides.verdict, decides.reason) = ("unknown".into(), not_yet.key().into());
            decides.because = "nothing is kept from before then".into();
            (decides.since_ms, decides.owner) = (0, String::new());
            return;
        };
        decides.verdict.clone_from(&last.to);
        decides.reason.clone_from(&last.reason);
        decides.because.clone_from(&last.reason);
        decides.owner.clone_from(&last.owner);
        decides.since_ms = last.since_ms;
    }
}

/// Why one check of an origin has its verdict.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, ToSchema)]
pub(crate) struct CheckWhy {
    /// What it is called among the origin's checks; nothing if there is no other.
    #[serde(default)]
    pub(crate) called: Option<String>,
    /// Which, 32 hexadecimal digits.
    pub(crate) check: String,
    /// The check in words.
    pub(crate) definition: String,
    /// up, down or unknown.
    pub(crate) verdict: String,
    /// The reason's stable name.
    pub(crate) reason: String,
    /// The reason in words.
    pub(crate) because: String,
    /// Since when, milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// Who said so.
    pub(crate) owner: String,
    /// Whether this agent probes it.
    pub(crate) probed_here: bool,
    /// Whoever probes it calls nothing Down now: so much fails there at once that its own
    /// path may be at fault.
    #[serde(default)]
    pub(crate) held: bool,
    /// When the origin's certificate ends that the last full TLS handshake showed,
    /// milliseconds since 1970; nothing if another agent probes it.
    #[serde(default)]
    pub(crate) certificate_ends_ms: Option<u64>,
    /// Members in the order in which they would probe it.
    pub(crate) ranks: Vec<String>,
    /// Other origins with the same check.
    pub(crate) shared_with: Vec<String>,
    /// Its name and where that is; nothing if it has an address.
    #[serde(default)]
    pub(crate) resolved: Option<NameStatus>,
    /// The head of what a probe sends, without secrets; nothing where they could stand
    /// anywhere in it.
    #[serde(default)]
    pub(crate) sent: Option<String>,
    /// The last probes of this agent, the oldest first.
    #[serde(default)]
    pub(crate) probes: Vec<ProbeRecord>,
    /// What came when its last probes turned the verdict, the oldest first.
    #[serde(default)]
    pub(crate) answers: Vec<AnswerRecord>,
    /// Set if recent probes of this agent timed out although the origin accepted the connection.
    #[serde(default)]
    pub(crate) timeout_advice: Option<TimeoutAdvice>,
    /// The lookup of its name has not finished.
    #[serde(skip)]
    pub(crate) is_unresolved: bool,
    /// Its check, for who looks further.
    #[serde(skip)]
    pub(crate) spec: Option<Arc<CheckSpec>>,
}

/// Why an origin has its verdict; nothing if none has this name.
pub(super) fn why(name: &str, shell: &Shell) -> Option<Why> {
    let host = &shell.host;
    let checks = host.catalogue().checks_of(name)?;
    let all = checks.ids().iter();
    let mut all: Vec<_> = all
        .map(|id| of_check(name, *id, shell))
        .collect::<Option<_>>()?;
    let (decides, combine) = match checks {
        OriginChecks::One(_) => (all.pop()?, None),
        OriginChecks::Several(several) => {
            for (check, called) in all.iter_mut().zip(&several.called) {
                check.called = Some(called.to_string());
            }
            let decides = match host.publisher().together(name)? {
                Together::Is(place, _) => all[place].clone(),
                Together::NotYet => not_yet(&all)?,
            };
            (decides, Some(several.combine.to_string()))
        }
    };
    let operator = host.override_of(name);
    let frozen = host.frozen();
    Some(Why {
        origin: name.to_owned(),
        decides,
        combine,
        checks: all,
        operator: operator.map(|it| OverrideStatus::of(name, it, true, host)),
        frozen: frozen.map(|it| OverrideStatus::of("", it, true, host)),
        told_by: None,
        history: Vec::new(),
    })
}

/// The check that is waited for: the first without a verdict.
fn not_yet(all: &[CheckWhy]) -> Option<CheckWhy> {
    let waits = all.iter().find(|check| check.verdict == "unknown");
    let check = waits.or_else(|| all.first())?.clone();
    let reason = Unmeasured::NotYet.cause();
    Some(CheckWhy {
        verdict: "unknown".to_owned(),
        reason: reason.key().to_owned(),
        because: "one of its checks has no verdict yet, and decides".to_owned(),
        ..check
    })
}

/// What is shown of an origin of one check from before it had a verdict.
fn carried(name: &str, shell: &Shell) -> Option<Entry> {
    let one = matches!(
        shell.host.catalogue().checks_of(name)?,
        OriginChecks::One(_)
    );
    shell.host.publisher().carried_by(name).filter(|_| one)
}

fn of_check(name: &str, check: CheckId, shell: &Shell) -> Option<CheckWhy> {
    let node = shell.host.node();
    let catalogue = shell.host.catalogue();
    let substitute = shell.host.probes().substitute(check);
    let spec = substitute.or(catalogue.spec(check))?;
    let winner = node.winner(check).or(catalogue.published(check));
    let refusal = catalogue.refusal(check);
    // What others say of it is nothing that this agent goes by.
    let winner = winner.filter(|_| refusal.is_none_or(Refusal::follows));
    let initial = spec.rule.initial();
    let is_assumed = initial != Verdict::Unknown
        && refusal.is_none()
        && winner.is_none_or(|winner| winner.is_undecided());
    let reason = match (refusal, winner) {
        _ if is_assumed => Unmeasured::NotYet.cause(),
        (_, Some(winner)) => winner.reason,
        (Some(refusal), None) => refusal.reason.cause(),
        (None, None) => Unmeasured::NotYet.cause(),
    };
    let undecided = winner.is_none_or(|winner| winner.is_undecided());
    let carried = carried(name, shell).filter(|_| undecided);
    let reason = carried.map_or(reason, |entry| entry.reason);
    let shared = catalogue.all_names_of(check);
    let ranks = node.ranks(check).into_iter();
    Some(CheckWhy {
        called: None,
        check: check.to_string(),
        definition: spec.to_string(),
        verdict: match winner {
            _ if carried.is_some() => carried?.verdict.as_str().to_owned(),
            _ if is_assumed => initial.as_str().to_owned(),
            Some(winner) => winner.verdict.as_str().to_owned(),
            None => Verdict::Unknown.as_str().to_owned(),
        },
        reason: reason.key().to_owned(),
        because: match refusal {
            _ if carried.is_some() => format!(
                "{}, as was known before; this definition, or this start, has no verdict yet",
                reason.words()
            ),
            Some(refusal) if winner.is_some() => format!(
                "{}; this server takes no part: {}",
                reason.words(),
                refusal.because
            ),
            Some(refusal) => format!("{}: {}", reason.words(), refusal.because),
            None if is_assumed => "not decided yet, and `initial` says so until then".to_owned(),
            None => reason.words().to_owned(),
        },
        since_ms: match carried {
            Some(entry) => entry.since_ms,
            None => winner.map_or(0, |winner| winner.since_ms),
        },
        owner: winner.map_or_else(String::new, |winner| name_of(node, winner.owner)),
        probed_here: node.is_probing(check),
        held: winner.is_some_and(|winner| winner.frozen),
        certificate_ends_ms: shell
            .host
            .probes()
            .certificate_of(check)
            .map(|end_s| end_s * 1_000),
        ranks: ranks.map(|id| name_of(node, id)).collect(),
        shared_with: shared
            .filter(|other| &***other != name)
            .map(ToString::to_string)
            .collect(),
        resolved: None,
        sent: None,
        probes: Vec::new(),
        answers: Vec::new(),
        timeout_advice: None,
        is_unresolved: !spec.has_address() && refusal.is_none(),
        spec: Some(Arc::clone(spec)),
    })
}
