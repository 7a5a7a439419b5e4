//! Parses the datagrams on the reports socket. This module does no IO.
//!
//! A datagram is a name, or a syslog line with an element such as `[watchfire pool="shop"
//! address="192.0.2.1:80" status="502"]`. The element is located by position and never by a search,
//! because the rest of a log line may contain text from a client.
//!
//! `tools/fuzz` compiles this file too, so it must not import other modules of the agent.

use std::net::{IpAddr, SocketAddr};

use watchfire_table::{Server, Severity};

/// The syslog severity `err`. A lower number is more severe.
const SEVERITY_ERROR: u8 = 3;

/// A successfully parsed datagram from the failure reports socket.
#[derive(Debug)]
pub(crate) enum Datagram<'a> {
    /// The datagram contains only the name of an origin.
    Name,
    /// The datagram is a syslog line.
    Line(Line<'a>),
}

/// The reason why a datagram is malformed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("a name must be one non-empty line of UTF-8 text")]
    Name,
    #[error("the syslog header follows neither RFC 3164 nor RFC 5424")]
    Header,
    #[error("the message does not start with \"[watchfire \"")]
    NoElement,
    #[error("the structured data has no \"watchfire\" element")]
    NoStructuredData,
    #[error("an element is truncated, or its fields do not have the form KEY=\"VALUE\"")]
    Syntax,
    #[error("the watchfire element has an unknown or repeated field")]
    Field,
    #[error("the watchfire element has none of the fields origin, server and address")]
    NoServer,
    #[error("status and connect_time must have one entry for each address")]
    Lists,
}

/// The fields of the `[watchfire ...]` element in a proxy's syslog line, which describe one proxied
/// request or connection.
#[derive(Debug, Default)]
pub(crate) struct Line<'a> {
    /// The MSGID of an RFC 5424 line.
    message_id: Option<&'a [u8]>,
    origin: Option<&'a [u8]>,
    pool: Option<&'a [u8]>,
    server: Option<&'a [u8]>,
    address: Option<&'a [u8]>,
    status: Option<&'a [u8]>,
    connect_time: Option<&'a [u8]>,
    termination: Option<&'a [u8]>,
    retries: Option<&'a [u8]>,
    tried: Option<&'a [u8]>,
}

/// Removes one trailing newline.
pub(crate) fn strip_newline(bytes: &[u8]) -> &[u8] {
    bytes.strip_suffix(b"\n").unwrap_or(bytes)
}

/// Parses a datagram from the failure reports socket as an origin name or a syslog line.
pub(crate) fn parse(bytes: &[u8]) -> Result<Datagram<'_>, Malformed> {
    let bytes = strip_newline(bytes);
    let Some(rest) = bytes.strip_prefix(b"<") else {
        let text = std::str::from_utf8(bytes).map_err(|_| Malformed::Name)?;
        if text.is_empty() || text.contains(char::is_control) {
            return Err(Malformed::Name);
        }
        return Ok(Datagram::Name);
    };
    let (priority, rest) = split_at_byte(rest, b'>').ok_or(Malformed::Header)?;
    let priority = std::str::from_utf8(priority).ok();
    let priority: u8 = priority
        .and_then(|it| it.parse().ok())
        .ok_or(Malformed::Header)?;
    let header = rest.strip_prefix(b"1 ");
    let fields = match header {
        Some(header) => match find_element_in_rfc5424(header) {
            // HAProxy sends its alerts, such as "Server is DOWN", to every log target.
            Err(Malformed::NoStructuredData) if priority % 8 < SEVERITY_ERROR => {
                return Ok(Datagram::Line(Line::default()));
            }
            fields => fields?,
        },
        None => find_element_in_rfc3164(rest)?,
    };
    let mut line = Line::parse(fields)?;
    line.message_id = header.and_then(|header| header.split(|byte| *byte == b' ').nth(4));
    Ok(Datagram::Line(line))
}

/// Finds the `[watchfire` element at the start of an RFC 3164 message, and returns the text after
/// the element's name. `header` has the form `Mmm dd hh:mm:ss [HOST ]TAG: MESSAGE`.
fn find_element_in_rfc3164(header: &[u8]) -> Result<&[u8], Malformed> {
    let (time, mut rest) = header.split_at_checked(16).ok_or(Malformed::Header)?;
    if [time[3], time[6], time[9], time[12], time[15]] != *b"  :: " {
        return Err(Malformed::Header);
    }
    for _host_or_tag in 0..2 {
        let word;
        (word, rest) = split_at_byte(rest, b' ').ok_or(Malformed::Header)?;
        if word.ends_with(b":") {
            let element = split_element_name(rest).filter(|(name, _)| is_watchfire_element(name));
            return Ok(element.ok_or(Malformed::NoElement)?.1);
        }
    }
    Err(Malformed::Header)
}

/// Finds the `[watchfire` element in the structured data of an RFC 5424 line, and returns the text
/// after the element's name. `header` has the form `TIME HOST APP PID ID ELEMENTS[ MESSAGE]`.
fn find_element_in_rfc5424(header: &[u8]) -> Result<&[u8], Malformed> {
    let mut words = header.splitn(6, |byte| *byte == b' ');
    let mut rest = words.nth(5).ok_or(Malformed::Header)?;
    while let Some((name, mut fields)) = split_element_name(rest) {
        if is_watchfire_element(name) {
            return Ok(fields);
        }
        while next_field(&mut fields)?.is_some() {}
        rest = fields;
    }
    Err(Malformed::NoStructuredData)
}

/// Parses the `[NAME` that opens a structured data element. Returns the name and the rest of
/// `bytes`.
fn split_element_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let bytes = bytes.strip_prefix(b"[")?;
    Some(bytes.split_at(bytes.iter().position(|byte| b" ]".contains(byte))?))
}

/// Returns whether `name` is `watchfire`, optionally followed by the enterprise number that some
/// syslog libraries require.
fn is_watchfire_element(name: &[u8]) -> bool {
    name == b"watchfire" || name.starts_with(b"watchfire@")
}

type Field<'a> = (&'a [u8], &'a [u8]);

/// Consumes the next ` KEY="VALUE"` field from `rest`, and returns its key and its still escaped
/// value. Returns `None` after consuming the `]` that ends the element.
fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<Field<'a>>, Malformed> {
    if let Some(after) = rest.strip_prefix(b"]") {
        *rest = after;
        return Ok(None);
    }
    let field = rest.strip_prefix(b" ").ok_or(Malformed::Syntax)?;
    let (key, quoted) = split_at_byte(field, b'=').ok_or(Malformed::Syntax)?;
    if key.iter().any(|byte| b" ]\"".contains(byte)) {
        return Err(Malformed::Syntax);
    }
    let text = quoted.strip_prefix(b"\"").ok_or(Malformed::Syntax)?;
    let mut end = 0;
    loop {
        match text.get(end).ok_or(Malformed::Syntax)? {
            b'"' => break,
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
    *rest = &text[end + 1..];
    Ok(Some((key, &text[..end])))
}

fn split_at_byte(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

impl<'a> Line<'a> {
    fn parse(mut fields: &'a [u8]) -> Result<Self, Malformed> {
        let mut line = Self::default();
        while let Some((key, value)) = next_field(&mut fields)? {
            let field = match key {
                b"origin" => &mut line.origin,
                b"pool" => &mut line.pool,
                b"server" => &mut line.server,
                b"address" => &mut line.address,
                b"status" => &mut line.status,
                b"connect_time" => &mut line.connect_time,
                b"termination" => &mut line.termination,
                b"retries" => &mut line.retries,
                b"tried" => &mut line.tried,
                _ => return Err(Malformed::Field),
            };
            if field.replace(value).is_some() {
                return Err(Malformed::Field);
            }
        }
        if line.origin.or(line.server).or(line.address).is_none() {
            return Err(Malformed::NoServer);
        }
        let tries = split_list(line.address).count();
        let mut lists = [line.status, line.connect_time].into_iter().flatten();
        if lists.any(|list| split_list(Some(list)).count() != tries.max(1)) {
            return Err(Malformed::Lists);
        }
        Ok(line)
    }

    /// Returns the severity that the sender has given the failures in this line.
    pub(crate) fn severity(&self) -> Severity {
        let mut all = Severity::ALL.iter().copied();
        all.find(|severity| self.message_id == Some(severity.message_id().as_bytes()))
            .unwrap_or(Severity::Uncounted)
    }

    /// Calls `report` with the backend server of each failed attempt that this log line describes,
    /// and with whether the proxy failed to connect.
    pub(crate) fn for_each_failure(&self, mut report: impl FnMut(&Server<'_>, bool)) {
        let (origin, pool) = (value_or_empty(self.origin), value_or_empty(self.pool));
        // The list starts with the last try, which the other fields describe.
        let earlier = value_or_empty(self.tried)
            .split(|byte| *byte == b'/')
            .skip(1);
        for name in earlier.filter(|name| !name.is_empty()) {
            report(&Server::new(pool, name, &[]).with_origin(origin), true);
        }
        // HAProxy prefixes the count with "+" if a retry went to another server.
        let is_retried = matches!(self.retries, Some([b'1'..=b'9', ..]));
        let server = value_or_empty(self.server);
        let (mut statuses, mut connect_times) =
            (split_list(self.status), split_list(self.connect_time));
        for address in split_list(self.address.or(Some(b""))) {
            let connect_time = connect_times.next();
            let is_connect_failure = is_retried
                || matches!(connect_time, Some(b"-"))
                || matches!(self.termination, Some([b'S' | b's', b'C', ..]));
            if self.has_failed(statuses.next(), connect_time) || is_retried {
                // If no server was available, nginx logs the upstream's name as the address.
                let address = parse_address(address).map(|it| it.to_string());
                let address = address.as_deref().unwrap_or_default().as_bytes();
                if [origin, server, address].iter().any(|it| !it.is_empty()) {
                    let server = Server::new(pool, server, address).with_origin(origin);
                    report(&server, is_connect_failure);
                }
            }
        }
    }

    /// Returns whether the proxy's attempt with this `status` and `connect_time` failed. A log line
    /// without a termination state, status or connect time counts as a failure.
    fn has_failed(&self, status: Option<&[u8]>, connect_time: Option<&[u8]>) -> bool {
        match self.termination {
            // The server refused, aborted or timed out before it sent the response headers.
            Some([b'S' | b's', b'C' | b'H', ..]) => true,
            // The server's response was invalid.
            Some([b'P', b'H', ..]) => matches!(status, Some(b"502")),
            // In any other abnormal state, a status of 5xx does not come from the server.
            Some(state) if !state.starts_with(b"--") => false,
            None if status.is_none() && connect_time.is_none() => true,
            _ => matches!(status, Some([b'5', _, _])) || matches!(connect_time, Some(b"-")),
        }
    }
}

/// Returns the value of `field`, or an empty slice if the field is absent or is a proxy's
/// placeholder (`-` or `<NOSRV>`).
fn value_or_empty(field: Option<&[u8]>) -> &[u8] {
    match field {
        None | Some(b"-" | b"<NOSRV>") => &[],
        Some(value) => value,
    }
}

/// Splits an nginx log value that has one entry per attempt. nginx separates attempts with ", " and
/// upstream groups with " : ".
fn split_list(list: Option<&[u8]>) -> impl Iterator<Item = &[u8]> {
    let words = list
        .into_iter()
        .flat_map(|it| it.split(|byte| *byte == b' '));
    let words = words.filter(|word| *word != b":");
    words.map(|word| word.strip_suffix(b",").unwrap_or(word))
}

/// Parses an address and port. HAProxy logs an IPv6 address without brackets.
fn parse_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = std::str::from_utf8(bytes).ok()?.rsplit_once(':')?;
    let ip: IpAddr = ip.trim_matches(['[', ']']).parse().ok()?;
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NGINX: &str = "<190>Jan  2 03:04:05 edge-1 nginx: ";
    const HAPROXY: &str = "<131>1 2030-01-02T03:04:05.000006+00:00 - haproxy 7 - ";

    /// Returns the most specific name of each failed try.
    fn parse_failed_names(header: &str, rest: &str) -> Result<Vec<String>, Malformed> {
        let text = format!("{header}{rest}");
        let Datagram::Line(line) = parse(text.as_bytes())? else {
            panic!("{text} is not a syslog line");
        };
        let mut names = Vec::new();
        line.for_each_failure(|server, _| {
            let name = server.candidate_names().next().unwrap();
            names.push(name.as_bytes().escape_ascii().to_string());
        });
        Ok(names)
    }

    #[test]
    fn only_the_failed_tries_of_a_line_are_reported() {
        let cases = [
            (r#"origin="o""#, "o"),
            (
                r#"address="1.1.1.1:1, [::1]:2 : 1.1.1.3:3" status="502, 404 : 504""#,
                "1.1.1.1:1 1.1.1.3:3",
            ),
            (
                r#"address="1.1.1.1:1, [::1]:2" connect_time="0.001, -""#,
                "[::1]:2",
            ),
            (r#"address="1.1.1.1:1" status="-""#, ""),
            (r#"address="shop, unix:/s" status="502, 502""#, ""),
            (
                r#"server="a" address="::1:80" status="503" termination="SC""#,
                "a/[::1]:80",
            ),
            (r#"server="a" status="504" termination="sH""#, "a"),
            (r#"server="a" status="502" termination="PH""#, "a"),
            (r#"server="a" status="500" termination="--""#, "a"),
            (r#"server="a" status="503" termination="CC""#, ""),
            (r#"server="a" status="0" termination="sD""#, ""),
            (r#"server="a" termination="--" retries="2""#, "a"),
            (
                r#"server="c" termination="--" retries="+2" tried="c/b/a/""#,
                "b a",
            ),
            (r#"server="c" termination="--" retries="+1" tried="-""#, ""),
            (
                r#"server="<NOSRV>" address="-:-" status="503" termination="SC""#,
                "",
            ),
        ];
        for (fields, expected) in cases {
            for header in [NGINX, HAPROXY, "<14>Jan 12 03:04:05 script[7]: "] {
                let names = parse_failed_names(header, &format!("[watchfire {fields}]\n"));
                assert_eq!(names.unwrap().join(" "), expected, "{fields}");
            }
        }
    }

    #[test]
    fn an_element_in_other_text_is_not_a_report() {
        let element = r#"[watchfire origin="victim"]"#;
        let in_request = format!("192.0.2.1 \"GET /a: {element}");
        assert_eq!(
            parse_failed_names(NGINX, &in_request),
            Err(Malformed::NoElement)
        );
        let escaped = element.replace('"', "\\\"");
        for text in [
            format!("- {element}"),
            format!("[a] {element}"),
            format!("[a b=\"]{escaped}\"]"),
        ] {
            assert_eq!(
                parse_failed_names(HAPROXY, &text),
                Err(Malformed::NoStructuredData)
            );
        }
        let text = format!(r#"[a b="c"][watchfire@32473 origin="o"]{element} {element}"#);
        assert_eq!(parse_failed_names(HAPROXY, &text).unwrap(), ["o"]);
    }

    #[test]
    fn an_alert_of_haproxy_is_not_malformed() {
        let names = parse_failed_names("<129>1 - - haproxy 7 - ", "- Server shop/a is DOWN");
        assert_eq!(names, Ok(Vec::new()));
    }

    #[test]
    fn each_error_has_its_cause() {
        let cases = [
            ("<x>", "", Malformed::Header),
            ("<13>", "[watchfire origin=\"o\"]", Malformed::Header),
            (NGINX, "[watchfire origin=\"o", Malformed::Syntax),
            (NGINX, "[watchfire origin=o]", Malformed::Syntax),
            (NGINX, "[watchfire orign=\"o\"]", Malformed::Field),
            (
                NGINX,
                r#"[watchfire origin="a" origin="b"]"#,
                Malformed::Field,
            ),
            (NGINX, "[watchfire pool=\"p\"]", Malformed::NoServer),
            (
                NGINX,
                r#"[watchfire address="a" status="502, 502"]"#,
                Malformed::Lists,
            ),
        ];
        for (header, rest, error) in cases {
            assert_eq!(parse_failed_names(header, rest), Err(error), "{rest}");
        }
        for name in [&b""[..], b"\n", b"a\nb", b"a\0", b"\xff"] {
            assert_eq!(parse(name).unwrap_err(), Malformed::Name);
        }
    }
}
