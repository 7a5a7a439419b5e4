//! Parses `[table]`, which configures the shared-memory file from which proxies read verdicts.

use std::path::PathBuf;

use nix::unistd::{Gid, Group, geteuid, getgroups};
use serde::Deserialize;
use toml::Spanned;

use super::source::{Result, Source, validate_range};

/// The validated settings of the shared-memory verdict table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableConfig {
    /// The path of the table file, which should be on a tmpfs.
    pub path: PathBuf,
    /// The initial capacity, in names. A full table is replaced by a larger file.
    pub capacity: usize,
    /// The Unix permission bits of the table file.
    pub mode: u32,
    /// The group that owns the table file. `None` means the agent's primary group.
    pub group: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawTable {
    /// The path of the table file. Put the file on a tmpfs, in a directory that only the agent's
    /// user can write to.
    ///
    /// - Type: path
    /// - Default: `"/run/watchfire/table"`
    /// - Example: `"/run/watchfire/table-2"`
    path: Option<PathBuf>,
    /// The number of origin names for which the table is initially sized. When the table is full,
    /// the agent replaces it with a larger table, and readers switch to the new file automatically.
    ///
    /// - Type: integer
    /// - Range: `16` to `4194304`
    /// - Default: `65536`
    /// - Example: `262144`
    capacity: Option<Spanned<usize>>,
    /// The permissions of the table file, in octal. Only the owner may have write access.
    ///
    /// - Type: string
    /// - Values: `"0600"`, `"0640"`, `"0604"`, `"0644"`
    /// - Default: `"0640"`
    /// - Example: `"0644"`
    mode: Option<Spanned<String>>,
    /// The group that owns the table file. Add the proxy's user to this group so that the proxy can
    /// read the table. The default is `watchfire-readers`, which the packages create, if the
    /// agent runs as root or as a member of that group. Otherwise, and in an
    /// [explicit file](#explicit-files), the default is the agent's primary group.
    ///
    /// - Type: string
    /// - Default: `watchfire-readers` or the agent's primary group
    /// - Example: `"haproxy"`
    group: Option<String>,
}

/// The default path of the table. The directory belongs to the agent, so no other user can place a
/// file there.
pub const TABLE: &str = "/run/watchfire/table";

/// Returns the group `watchfire-readers`, which the packages create, if it exists and this process
/// runs as root or as a member of it.
fn readers_group() -> Option<String> {
    let group = Group::from_name("watchfire-readers").ok()??;
    let is_member =
        Gid::effective() == group.gid || getgroups().is_ok_and(|own| own.contains(&group.gid));
    (is_member || geteuid().is_root()).then_some(group.name)
}

/// Validates the `[table]` section. `table.group` defaults to [`readers_group`], unless
/// `agent.toml` is an explicit file (`is_explicit`, see `Raw::is_explicit`).
pub(super) fn parse_table_config(
    source: &Source,
    raw: Option<RawTable>,
    is_explicit: bool,
) -> Result<TableConfig> {
    let raw = raw.unwrap_or_default();
    let capacity = validate_range(source, &raw.capacity, 16..=4_194_304, "capacity")?;
    Ok(TableConfig {
        path: source.resolve(raw.path.unwrap_or(TABLE.into())),
        capacity: capacity.unwrap_or(65_536),
        mode: raw
            .mode
            .map_or(Ok(0o640), |text| parse_mode(source, &text))?,
        group: match raw.group {
            None if !is_explicit => readers_group(),
            group => group,
        },
    })
}

fn parse_mode(source: &Source, text: &Spanned<String>) -> Result<u32> {
    let written = text.get_ref();
    match u32::from_str_radix(written, 8) {
        Ok(mode) if mode & !0o644 == 0 && mode & 0o600 == 0o600 => Ok(mode),
        _ => Err(source.error(
            text.span(),
            format!("table.mode = \"{written}\" is not a permitted file mode"),
            "use \"0600\", \"0640\", \"0604\" or \"0644\"; only the owner may have write \
             access to the table",
        )),
    }
}
