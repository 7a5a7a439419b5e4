//! The `Retry-After` header (RFC 9110, section 10.2.3).

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, header};

use crate::clock;
use crate::limits::RETRY_AFTER_MAX;

/// Returns the delay that a response requests, up to [`RETRY_AFTER_MAX`].
///
/// A date is measured against the response's `Date` header if there is one, so that clock
/// skew between the two hosts does not change the delay.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| Some(headers.get(name)?.to_str().ok()?.trim());
    let value = text(header::RETRY_AFTER).filter(|value| !value.is_empty())?;
    let delay = if value.bytes().all(|byte| byte.is_ascii_digit()) {
        Duration::from_secs(value.parse().unwrap_or(u64::MAX))
    } else {
        let now = text(header::DATE).and_then(|date| httpdate::parse_http_date(date).ok());
        let now = now.unwrap_or_else(|| UNIX_EPOCH + Duration::from_millis(clock::wall_ms()));
        let until = httpdate::parse_http_date(value).ok()?;
        until.duration_since(now).unwrap_or_default()
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retry_after_seconds(value: &str, date: Option<&str>) -> Option<u64> {
        let mut headers = HeaderMap::new();
        headers.insert(header::RETRY_AFTER, value.parse().unwrap());
        headers.extend(date.map(|date| (header::DATE, date.parse().unwrap())));
        retry_after(&headers).map(|delay| delay.as_secs())
    }

    #[test]
    fn seconds_and_dates_are_accepted_up_to_the_limit() {
        let date = Some("Sun, 06 Nov 1994 08:49:00 GMT");
        for (value, date, expected) in [
            ("7", None, Some(7)),
            ("86400", None, Some(300)),
            ("99999999999999999999999", None, Some(300)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", date, Some(37)),
            ("Sunday, 06-Nov-94 08:49:37 GMT", date, Some(37)),
            ("Sun Nov  6 08:49:37 1994", date, Some(37)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", None, Some(0)),
            ("Fri, 31 Dec 9999 23:59:59 GMT", None, Some(300)),
            ("-1", None, None),
            ("soon", None, None),
            ("", None, None),
        ] {
            assert_eq!(retry_after_seconds(value, date), expected, "{value}");
        }
    }
}
