//! Parses the responses to `show stat`.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use super::error::SocketError;

pub(super) const OF_SERVERS: &str = "show stat -1 4 -1";
pub(super) const OF_BACKENDS: &str = "show stat -1 2 -1";

/// The settings of a server that `show servers state` omits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Keywords {
    pub(super) has_observe: bool,
    pub(super) is_backup: bool,
    /// Whether the server has the keyword `track`.
    pub(super) is_tracking: bool,
    /// Whether another server tracks this one.
    pub(super) is_tracked: bool,
}

/// Returns the keywords of each server in the `response` to [`OF_SERVERS`], by `backend/server`.
/// HAProxy omits the servers of a disabled backend.
pub(super) fn parse_keywords(response: &str) -> Result<HashMap<String, Keywords>, SocketError> {
    let columns = ["pxname", "svname", "hanafail", "bck", "tracked"];
    let (mut servers, mut tracked) = (HashMap::new(), HashSet::new());
    for [backend, name, failures, backup, target] in parse(OF_SERVERS, response, columns)? {
        let keywords = Keywords {
            has_observe: !failures.is_empty(),
            is_backup: backup == "1",
            is_tracking: !target.is_empty(),
            is_tracked: false,
        };
        servers.insert(format!("{backend}/{name}"), keywords);
        tracked.insert(target);
    }
    for id in tracked {
        if let Some(keywords) = servers.get_mut(&*id) {
            keywords.is_tracked = true;
        }
    }
    Ok(servers)
}

/// Returns the number of failed tries of each backend in the `response` to [`OF_BACKENDS`].
pub(super) fn parse_backend_failures(response: &str) -> Result<HashMap<String, u64>, SocketError> {
    let columns = ["pxname", "econ", "eresp", "wretr", "wredis", "hrsp_5xx"];
    let rows = parse(OF_BACKENDS, response, columns)?.map(|[backend, counts @ ..]| {
        let counts = counts.iter().filter_map(|it| it.parse::<u64>().ok());
        (backend.into_owned(), counts.fold(0, u64::wrapping_add))
    });
    Ok(rows.collect())
}

/// Returns the values of `columns` in each row of the `response` to `command`. A column that this
/// version of HAProxy lacks is empty.
pub(super) fn parse<'a, const N: usize>(
    command: &'static str,
    response: &'a str,
    columns: [&str; N],
) -> Result<impl Iterator<Item = [Cow<'a, str>; N]> + use<'a, N>, SocketError> {
    let invalid = || SocketError::unexpected(command, response);
    let text = response.strip_prefix("# ").ok_or_else(invalid)?;
    let (header, mut rest) = text.split_once('\n').ok_or_else(invalid)?;
    let wanted = header
        .split(',')
        .map(|name| columns.iter().position(|it| *it == name));
    let wanted: Vec<_> = wanted.collect();
    Ok(std::iter::from_fn(move || {
        rest = rest.trim_start_matches('\n');
        if rest.is_empty() {
            return None;
        }
        let mut row = [const { Cow::Borrowed("") }; N];
        for column in wanted.iter().chain(std::iter::repeat(&None)) {
            let (field, is_last) = take_field(&mut rest);
            if let Some(index) = column {
                row[*index] = unquote(field);
            }
            if is_last {
                break;
            }
        }
        Some(row)
    }))
}

/// Removes the first CSV field from `text`, and returns it and whether it ends its row. A field in
/// double quotes may contain commas, newlines and doubled quotes.
fn take_field<'a>(text: &mut &'a str) -> (&'a str, bool) {
    let mut is_quoted = false;
    let end = text.bytes().position(|byte| {
        is_quoted ^= byte == b'"';
        !is_quoted && matches!(byte, b',' | b'\n')
    });
    let (field, rest) = text.split_at(end.unwrap_or(text.len()));
    *text = rest.get(1..).unwrap_or_default();
    (field, !rest.starts_with(','))
}

fn unquote(field: &str) -> Cow<'_, str> {
    let inner = field.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    inner.map_or(field.into(), |it| it.replace("\"\"", "\"").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_are_read_from_their_columns() {
        let response = "# pxname,svname,bck,tracked,hanafail,\n\
                        a,observed,0,,0,\na,backup,1,,,\nb,follower,0,a/backup,,\n\n";
        let servers = parse_keywords(response).unwrap();
        let flags = ["a/observed", "a/backup", "b/follower"].map(|id| {
            let it = servers[id];
            [it.has_observe, it.is_backup, it.is_tracking, it.is_tracked].map(u8::from)
        });
        assert_eq!(flags, [[1, 0, 0, 0], [0, 1, 0, 1], [0, 0, 1, 0]]);
        assert_eq!(servers.len(), 3);
        assert!(parse_keywords("Unknown command\n").is_err());
    }
}
