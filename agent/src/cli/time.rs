//! Parses the times that people type for `--since`, `--until` and `--at`.

use std::time::UNIX_EPOCH;

use clap::Args;
use watchfire_daemon::clock;
pub(super) use watchfire_daemon::clock::format_rfc3339_millis as format_timestamp;

use super::output::Failure;

const DAY_MS: i64 = 86_400_000;

const EXPECTED: &str = "expected a date (2026-01-31), a time of day (3:12), both (2026-01-31 3:12) or a \
                        duration before now (2h); a time is UTC unless an offset follows it (3:12+01:00)";

/// The options that select a period of the history.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct PeriodOptions {
    /// Start at TIME, which is a date (2026-01-31), a time of day (3:12), both, or a duration before
    /// now (2h); a time is UTC unless an offset follows it (3:12+01:00)
    #[arg(long, value_name = "TIME", value_parser = parse_time_ms)]
    pub(super) since: Option<u64>,
    /// End at TIME, in the same formats; a date without a time includes that whole day
    #[arg(long, value_name = "TIME", value_parser = parse_end_time_ms)]
    pub(super) until: Option<u64>,
}

impl PeriodOptions {
    /// Returns the start and the end in Unix milliseconds, or an error if they are in the wrong order.
    pub(super) fn validate(self) -> Result<(u64, Option<u64>), Failure> {
        let since_ms = self.since.unwrap_or(0);
        match self.until {
            Some(until_ms) if until_ms < since_ms => Err(Failure::Error(format!(
                "the period is empty, because --since ({}) is after --until ({})\n  \
                 help: swap the times, or add their dates",
                clock::format_rfc3339_seconds(since_ms),
                clock::format_rfc3339_seconds(until_ms)
            ))),
            until_ms => Ok((since_ms, until_ms)),
        }
    }
}

/// Parses a time argument into Unix milliseconds. A date means its start, and a time of day its most
/// recent occurrence.
pub(super) fn parse_time_ms(text: &str) -> Result<u64, String> {
    parse_relative_to(text, clock::wall_ms(), 0)
}

/// Parses like [`parse_time_ms`], except that a date means its last millisecond.
pub(super) fn parse_end_time_ms(text: &str) -> Result<u64, String> {
    parse_relative_to(text, clock::wall_ms(), DAY_MS - 1)
}

/// Parses `text`. A date without a time gets the time of day `default_ms`.
fn parse_relative_to(text: &str, now_ms: u64, default_ms: i64) -> Result<u64, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    if let Ok(ago) = humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(now_ms.saturating_sub(ago_ms));
    }
    let now_ms = i64::try_from(now_ms).unwrap_or(0);
    let time_ms = parse_calendar_time(&text.to_ascii_uppercase(), now_ms, default_ms);
    let time_ms = time_ms.ok_or_else(|| EXPECTED.to_owned())?;
    Ok(u64::try_from(time_ms).unwrap_or(0))
}

/// Parses `[DATE] [TIME] [OFFSET]` in upper case.
fn parse_calendar_time(text: &str, now_ms: i64, default_ms: i64) -> Option<i64> {
    let (date, rest) = match text.as_bytes().get(4) {
        Some(b'-') if !text[..4].contains(':') => {
            let (date, rest) = text.split_at(text.find([' ', 'T', 'Z', '+']).unwrap_or(text.len()));
            let rest = rest.strip_prefix('T').unwrap_or(rest);
            (Some(parse_date(date)?), rest)
        }
        _ => (None, text),
    };
    let (time, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'U', 'G']).unwrap_or(rest.len()));
    let (time, offset_ms) = (time.trim(), parse_offset(zone)?);
    match date {
        Some(date_ms) if time.is_empty() => Some(date_ms + default_ms - offset_ms),
        Some(date_ms) => Some(date_ms + parse_time_of_day(time)? - offset_ms),
        None => {
            let age_ms = (now_ms + offset_ms - parse_time_of_day(time)?).rem_euclid(DAY_MS);
            Some(now_ms - age_ms)
        }
    }
}

fn parse_date(text: &str) -> Option<i64> {
    let (year, rest) = text.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    parse_rfc3339(&format!("{year}-{month:0>2}-{day:0>2}T00:00:00Z"))
}

fn parse_time_of_day(text: &str) -> Option<i64> {
    let (hour, rest) = text.split_once(':').filter(|it| !it.0.is_empty())?;
    let seconds = if rest.contains(':') { "" } else { ":00" };
    parse_rfc3339(&format!("1970-01-01T{hour:0>2}:{rest}{seconds}Z"))
}

fn parse_rfc3339(text: &str) -> Option<i64> {
    let time = humantime::parse_rfc3339(text).ok()?;
    i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

/// Parses an offset such as `Z`, `UTC`, `+1`, `-0530` or `UTC+01:00` into milliseconds.
fn parse_offset(text: &str) -> Option<i64> {
    let mut names = ["UTC", "GMT", "Z"].into_iter();
    let text = names.find_map(|it| text.strip_prefix(it)).unwrap_or(text);
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        _ => return text.is_empty().then_some(0),
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let offset_ms = parse_time_of_day(&format!("{hours}:{minutes}:00"))?;
    (offset_ms <= 14 * 3_600_000).then_some(sign * offset_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31T03:00:00Z.
    const NOW_MS: u64 = 1_769_828_400_000;

    #[test]
    fn the_times_that_people_type_are_parsed() {
        for (text, expected) in [
            ("now", "2026-01-31T03:00:00.000Z"),
            ("2h", "2026-01-31T01:00:00.000Z"),
            ("90min ago", "2026-01-31T01:30:00.000Z"),
            ("02:59:59", "2026-01-31T02:59:59.000Z"),
            ("2:30", "2026-01-31T02:30:00.000Z"),
            ("03:30", "2026-01-30T03:30:00.000Z"),
            ("3:30+01:00", "2026-01-31T02:30:00.000Z"),
            ("9:30-5", "2026-01-30T14:30:00.000Z"),
            ("2026-01-04", "2026-01-04T00:00:00.000Z"),
            ("2026-1-4 +01:00", "2026-01-03T23:00:00.000Z"),
            ("2026-01-04 3:12", "2026-01-04T03:12:00.000Z"),
            ("2026-01-04 3:12 UTC", "2026-01-04T03:12:00.000Z"),
            ("2026-01-04 03:12:05 -0530", "2026-01-04T08:42:05.000Z"),
            ("2026-01-04t03:12z", "2026-01-04T03:12:00.000Z"),
            ("2026-01-04 3:12 GMT+2", "2026-01-04T01:12:00.000Z"),
            ("2026-01-04T03:12:00.123456Z", "2026-01-04T03:12:00.123Z"),
        ] {
            let parsed = parse_relative_to(text, NOW_MS, 0).map(clock::format_rfc3339_millis);
            assert_eq!(parsed.as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_date_as_the_end_includes_the_whole_day() {
        let end = |text| clock::format_rfc3339_millis(parse_end_time_ms(text).unwrap());
        assert_eq!(end("2026-01-04"), "2026-01-04T23:59:59.999Z");
        assert_eq!(end("2026-01-04 0:00"), "2026-01-04T00:00:00.000Z");
    }

    #[test]
    fn an_invalid_time_is_rejected_with_examples() {
        let invalid =
            "|soon|2026-02-30|25:00|3:7|:30|3:12 CET|3:12+25|3:12+|2026-01|äö-ü|3:12+ää|3:12 pm";
        for text in invalid.split('|') {
            assert_eq!(
                parse_relative_to(text, NOW_MS, 0),
                Err(EXPECTED.into()),
                "{text}"
            );
        }
    }
}
