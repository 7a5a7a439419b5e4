//! Warnings about origins files that are valid but likely to give wrong verdicts.

use std::fmt;

use serde::Serialize;
use watchfire_probe_core::check::DEFAULT_TIMEOUT;

use super::file::FileOrigins;

/// One warning of `watchfire config check`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ConfigWarning {
    /// The stable name of this kind of warning.
    key: &'static str,
    file: String,
    /// The line of the first origin that the warning applies to.
    line: usize,
    /// The number of origins in the file that the warning applies to.
    origins: usize,
    what: String,
    help: &'static str,
}

impl fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, line, what, help) = (&self.file, self.line, &self.what, self.help);
        write!(f, "warning: {file}:{line}: {what}\n  help: {help}")
    }
}

/// Returns one warning for all TLS checks in `file` that rely on the built-in timeout.
pub(super) fn builtin_tls_timeout_warning(file: &FileOrigins) -> Option<ConfigWarning> {
    let mut affected = file.origins.iter().filter(|it| it.lacks_tls_timeout);
    let first = affected.next()?;
    let others = affected.count();
    let subject = match others {
        0 => format!("origin \"{}\" has", first.name),
        _ => format!(
            "origin \"{}\" and {others} more in this file have",
            first.name
        ),
    };
    Some(ConfigWarning {
        key: "builtin_tls_timeout",
        file: file.path.display().to_string(),
        line: first.line,
        origins: others + 1,
        what: format!(
            "{subject} a TLS check that relies on the built-in timeout (at most \
             {DEFAULT_TIMEOUT:?}); a TLS probe takes three or four round trips, so a healthy but \
             distant origin would be marked Down"
        ),
        help: "set timeout = \"2s\" on the origin or in [defaults]; the timeout may exceed the \
         interval",
    })
}
