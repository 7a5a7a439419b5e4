//! The options of a client and of a pool, and their text form for C, Lua and command lines.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::limits::{CLIENT_SERVERS, TRIES_PER_REQUEST};
use crate::{PoolRule, ReturningDowns, StalePolicy};

/// An option or a server that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid setting {setting:?}: expected {expected}")]
#[non_exhaustive]
pub struct InvalidSetting {
    /// The rejected text.
    pub setting: String,
    /// The description of the valid values.
    pub expected: &'static str,
}

impl InvalidSetting {
    pub(super) fn new(setting: &str, expected: &'static str) -> Self {
        Self {
            setting: setting.to_owned(),
            expected,
        }
    }
}

/// Parses `value`, which is a part of `setting`.
pub(super) fn parse<T: FromStr>(
    value: &str,
    setting: &str,
    expected: &'static str,
) -> Result<T, InvalidSetting> {
    value
        .parse()
        .map_err(|_| InvalidSetting::new(setting, expected))
}

/// The options of a [`Client`](super::Client).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The agent's `table.path`. The default is `/run/watchfire/table`.
    pub table: PathBuf,
    /// The agent's `reports.socket`, or `None` to send no failure reports. The default is
    /// `/run/watchfire/reports.sock`.
    pub reports: Option<PathBuf>,
    /// The number of servers, in all pools, whose recent tries are remembered. The default is 100,000.
    /// Beyond that, some servers lose their history, which makes their reports less precise.
    pub max_servers: usize,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            table: "/run/watchfire/table".into(),
            reports: Some("/run/watchfire/reports.sock".into()),
            max_servers: CLIENT_SERVERS,
        }
    }
}

impl ClientOptions {
    /// Applies one of `table=PATH`, `reports=PATH`, `reports=off` and `max_servers=NUMBER`.
    ///
    /// # Errors
    /// Fails for any other `setting`.
    pub fn apply(&mut self, setting: &str) -> Result<(), InvalidSetting> {
        match setting.split_once('=') {
            Some(("table", path)) if !path.is_empty() => self.table = path.into(),
            Some(("reports", "off")) => self.reports = None,
            Some(("reports", path)) if !path.is_empty() => self.reports = Some(path.into()),
            Some(("max_servers", count)) => self.max_servers = parse(count, setting, "a number")?,
            _ => {
                let expected = "table=PATH, reports=PATH, reports=off or max_servers=NUMBER";
                return Err(InvalidSetting::new(setting, expected));
            }
        }
        Ok(())
    }
}

/// The options of a [`Pool`](super::Pool). Except for [`return_down`](Self::return_down), the defaults are those
/// of the nginx module after the quick start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolOptions {
    /// The number of usable servers below which the pool enters [panic mode](PoolRule). The default is 1.
    pub at_least: u32,
    /// The percentage of usable servers below which it does so. The default is 0. If both are 0, the pool
    /// never uses a server that is Down.
    pub share_percent: u8,
    /// The treatment of the verdicts while the agent is not running.
    pub when_stale: StalePolicy,
    /// Whether the pool avoids a server that is still Up, but whose probes are bad. The default is `true`.
    /// Disable it if clients must stay with their server.
    pub avoid: bool,
    /// The statuses, from 400 to 599, that count as failures. The default is 403, 500, 502, 503 and 504.
    pub statuses: Vec<u16>,
    /// Whether servers that are Down return while the remaining ones are strained, as avoided ones do. The default
    /// is `false`. Enable it unless a check selects a role, such as the primary of a database.
    pub return_down: bool,
    /// The time for which the proxy waits for the response header of one try. The pool does not enforce it, but
    /// needs it to notice late tries before they time out. Without it, the pool assumes at least 2.5 s.
    pub try_timeout: Option<Duration>,
    /// The check that the agent runs for each server, as keys of an origins file with their values. A dot
    /// selects an element of a table or of a list, as in `headers.Accept` and `alpn.1`. Certificates and keys
    /// are PEM text. Only the agent validates the check; see [`Pool::problem`](super::Pool::problem).
    ///
    /// Without any key, the pool's servers match the operator's origins by name.
    pub check: BTreeMap<String, String>,
    /// The customer whose quotas apply to the check.
    pub tenant: Option<String>,
    /// Whether the pool uses only servers that are Up, even in panic mode or without an agent. The default is
    /// `false`. Enable it if the check selects a role, such as the primary of a database.
    pub require_up: bool,
    /// The number of tries after which the pool picks no further server for a request. Tries in other pools count
    /// too, if the request keeps its [`Tried`](super::Tried). The default is 15, and a higher value has no effect.
    pub tries: NonZeroU32,
    /// The time in which a server that returns from a Down, a drain or an avoidance rises from a tenth of its share
    /// to all of it. That ends early if another server is strained. The default is zero, because a slow start can
    /// overload the rest of a full pool.
    pub slow_start: Duration,
}

impl Default for PoolOptions {
    fn default() -> Self {
        Self {
            at_least: 1,
            share_percent: 0,
            when_stale: StalePolicy::default(),
            avoid: true,
            statuses: vec![403, 500, 502, 503, 504],
            return_down: false,
            try_timeout: None,
            check: BTreeMap::new(),
            tenant: None,
            require_up: false,
            tries: const { NonZeroU32::new(TRIES_PER_REQUEST as u32).unwrap() },
            slow_start: Duration::ZERO,
        }
    }
}

impl PoolOptions {
    /// Returns the default options with a [`check`](Self::check) that has `keys`.
    pub fn with_check(
        keys: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        let keys = keys
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()));
        Self {
            check: keys.collect(),
            ..Self::default()
        }
    }

    /// Applies one of `at_least=NUMBER`, `share_percent=NUMBER`, `when_stale=last_resort|static|open`,
    /// `avoid=true|false`, `return_down=true|false`, `require_up=true|false`, `try_timeout_ms=NUMBER`,
    /// `tries=NUMBER`, `slow_start=30s`, `tenant=NAME`, `check.KEY=VALUE` and `statuses=LIST`. The list is `none`,
    /// or has the form `429,500-504`.
    ///
    /// # Errors
    /// Fails for any other `setting`.
    pub fn apply(&mut self, setting: &str) -> Result<(), InvalidSetting> {
        let invalid = |expected| InvalidSetting::new(setting, expected);
        let (key, value) = setting.split_once('=').unwrap_or_default();
        match (key, value) {
            ("at_least", _) => self.at_least = parse(value, setting, "a number")?,
            ("share_percent", _) => match value.parse() {
                Ok(percent @ 0..=100) => self.share_percent = percent,
                _ => return Err(invalid("a number from 0 to 100")),
            },
            ("when_stale", "last_resort") => self.when_stale = StalePolicy::LastResort,
            ("when_stale", "static") => self.when_stale = StalePolicy::Static,
            ("when_stale", "open") => self.when_stale = StalePolicy::Open,
            ("when_stale", _) => return Err(invalid("last_resort, static or open")),
            ("avoid", _) => self.avoid = parse(value, setting, "true or false")?,
            ("return_down", _) => self.return_down = parse(value, setting, "true or false")?,
            ("try_timeout_ms", _) => {
                let ms: NonZeroU32 =
                    parse(value, setting, "a whole number of milliseconds above 0")?;
                self.try_timeout = Some(Duration::from_millis(ms.get().into()));
            }
            ("statuses", _) => {
                let expected = "none, or statuses and ranges from 400 to 599, such as 429,500-504";
                self.statuses = parse_statuses(value).ok_or_else(|| invalid(expected))?;
            }
            ("require_up", _) => self.require_up = parse(value, setting, "true or false")?,
            ("tries", _) => self.tries = parse(value, setting, "a whole number above 0")?,
            ("slow_start", _) => {
                let expected = "a duration in whole seconds or milliseconds, such as 30s or 500ms";
                self.slow_start = match (value.strip_suffix("ms"), value.strip_suffix('s')) {
                    (Some(ms), _) => Duration::from_millis(parse(ms, setting, expected)?),
                    (_, Some(seconds)) => Duration::from_secs(parse(seconds, setting, expected)?),
                    _ if value == "0" => Duration::ZERO,
                    _ => return Err(invalid(expected)),
                };
            }
            ("tenant", _) => self.tenant = Some(value.to_owned()),
            _ if let Some(key) = key.strip_prefix("check.") => {
                self.check.insert(key.to_owned(), value.to_owned());
            }
            _ => {
                return Err(invalid(
                    "a value for check.KEY, tenant, at_least, share_percent, when_stale, avoid, return_down, \
                     require_up, slow_start, tries, try_timeout_ms or statuses",
                ));
            }
        }
        Ok(())
    }
}

fn parse_statuses(list: &str) -> Option<Vec<u16>> {
    let mut statuses = Vec::new();
    if list == "none" {
        return Some(statuses);
    }
    for item in list.split(',') {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        match [first, last].map(|status| status.trim().parse().ok()) {
            [Some(first @ 400..600), Some(last @ 400..600)] if first <= last => {
                statuses.extend(first..=last);
            }
            _ => return None,
        }
    }
    Some(statuses)
}

/// The [`PoolOptions`] that an evaluation applies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) pool: PoolRule,
    pub(super) avoids: bool,
    pub(super) requires_up: bool,
    pub(super) returning_downs: ReturningDowns,
    pub(super) slow_start: Duration,
}

impl Rules {
    pub(super) const fn new(options: &PoolOptions) -> Self {
        Self {
            pool: PoolRule {
                at_least: options.at_least,
                share_percent: options.share_percent,
                when_stale: options.when_stale,
            },
            avoids: options.avoid,
            slow_start: options.slow_start,
            requires_up: options.require_up,
            returning_downs: match options.return_down {
                true => ReturningDowns::All,
                false => ReturningDowns::None,
            },
        }
    }
}

/// The [`PoolOptions`] that a pick or a record applies. They can change while requests run.
#[derive(Debug, Default)]
pub(super) struct TryRules {
    /// It is 0 if the timeout is unknown.
    timeout_ms: AtomicU32,
    tries: AtomicU32,
    /// One bit for each status from 400.
    failure_statuses: [AtomicU32; 7],
}

impl TryRules {
    pub(super) fn set(&self, options: &PoolOptions) {
        let mut words = [0; 7];
        let statuses = options.statuses.iter();
        for status in statuses.filter(|it| (400..600).contains(*it)) {
            words[usize::from(status - 400) / 32] |= 1 << ((status - 400) % 32);
        }
        for (stored, word) in self.failure_statuses.iter().zip(words) {
            stored.store(word, Relaxed);
        }
        let to_ms = |timeout: Duration| timeout.as_millis().clamp(1, u32::MAX.into()) as u32;
        let timeout_ms = options.try_timeout.map_or(0, to_ms);
        self.timeout_ms.store(timeout_ms, Relaxed);
        let tries = options.tries.get().min(TRIES_PER_REQUEST as u32);
        self.tries.store(tries, Relaxed);
    }

    #[inline]
    pub(super) fn tries(&self) -> usize {
        self.tries.load(Relaxed) as usize
    }

    #[inline]
    pub(super) fn timeout_ms(&self) -> u32 {
        self.timeout_ms.load(Relaxed)
    }

    #[inline]
    pub(super) fn is_failure(&self, status: u16) -> bool {
        let word = || self.failure_statuses[usize::from(status - 400) / 32].load(Relaxed);
        (400..600).contains(&status) && word() & 1 << ((status - 400) % 32) != 0
    }
}
