//! Adapters for the released form of a remark, which has no severity and cannot gain a field.
#![allow(deprecated)]

use std::path::PathBuf;

use serde::Serialize;

use crate::Converted;
use crate::following::reword;
use crate::remark::Severity;

/// A message about a setting in a proxy's configuration that was skipped or converted inexactly.
#[deprecated(note = "use `remark::Remark`")]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Remark {
    /// The file of the setting, if the input has several files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// The line of the setting in the proxy's configuration, counted from 1.
    pub line: usize,
    /// The description of the setting that was not converted exactly.
    pub what: String,
    /// The action that the operator should take.
    pub help: String,
}

impl Remark {
    /// Returns whether the remark needs no action, judging by the phrases in its help.
    pub fn is_note(&self) -> bool {
        // A space would begin a condition.
        let is_unconditional = self
            .help
            .strip_prefix("no action is needed")
            .is_some_and(|rest| !rest.starts_with(' '));
        // These phrases describe a server that the proxy does not check either.
        is_unconditional
            || self.help.contains("should always count as")
            || self.help.contains("returns to service")
    }
}

impl Converted {
    /// Returns whether a remark reports an inexact conversion, and not only an assumption.
    #[deprecated(note = "use `severity`")]
    pub fn needs_review(&self) -> bool {
        self.remarks.len() > self.count_assumptions()
    }

    /// Returns whether every check that the proxy runs is converted exactly, so that any remark is a note
    /// or an assumption.
    #[deprecated(note = "use `severity`")]
    pub fn is_exact(&self) -> bool {
        let others = self.remarks.iter().filter(|remark| !remark.is_note());
        others.count() <= self.count_assumptions()
    }

    fn count_assumptions(&self) -> usize {
        self.findings
            .iter()
            .filter(|remark| remark.severity == Severity::Assumption)
            .count()
    }

    pub(crate) fn fill_deprecated_remarks(&mut self) {
        let remarks = self.findings.iter().map(|remark| Remark {
            file: remark.file.clone(),
            line: remark.line,
            what: remark.what.clone(),
            help: remark.help.clone(),
        });
        self.remarks = remarks.collect();
        // Every conversion in this crate's tests verifies that the phrases still identify the notes.
        #[cfg(test)]
        for (old, new) in self.remarks.iter().zip(&self.findings) {
            assert_eq!(old.is_note(), new.severity == Severity::Note, "{new:?}");
        }
    }

    pub(crate) fn reword_deprecated_remarks(&mut self) {
        for remark in &mut self.remarks {
            reword(&mut remark.what);
            reword(&mut remark.help);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Input, Program};

    const HAPROXY_NOTES: &str = "global
 spread-checks 5
backend b
 option httpchk GET https://a.example/x HTTP/2
 server a 192.0.2.1:80 check proto h2 resolve-net 192.0.2.0/24
 server b 192.0.2.2:80
 server c 192.0.2.3:80 check proto h2 disabled
";

    const VARNISH_NOTES: &str = r#"vcl 4.1;
backend a { .host = "192.0.2.1"; .probe = { .threshold = 64; .initial = 1; } }
backend b { .host = "192.0.2.2"; }
backend c none;
"#;

    const ENVOY_NOTES: &str = "static_resources:
  clusters:
  - name: unchecked
  - name: a
    outlier_detection: {}
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 9s
      no_traffic_healthy_interval: 9s
      healthy_threshold: 1
      unhealthy_threshold: 1
      tcp_health_check: {}
    load_assignment:
      endpoints:
      - lb_endpoints:
        - health_status: DRAINING
          endpoint:
            address: {socket_address: {address: 192.0.2.1, port_value: 80}}
        - endpoint:
            address: {socket_address: {address: 192.0.2.2, port_value: 80}}
            health_check_config: {disable_active_health_check: true}
";

    #[test]
    fn the_released_methods_agree_with_the_severities() {
        let guess = "backend b\n server a \"${WATCHFIRE_UNSET-192.0.2.1}\":80 check\n";
        let warning = "backend b\n server a 192.0.2.1:80 check observe layer4\n";
        for (program, text, severity, count) in [
            (Program::Haproxy, guess, Severity::Assumption, 1),
            (Program::Haproxy, HAPROXY_NOTES, Severity::Note, 5),
            (Program::Varnish, VARNISH_NOTES, Severity::Note, 4),
            (Program::Envoy, ENVOY_NOTES, Severity::Note, 6),
            (Program::Haproxy, warning, Severity::Warning, 1),
        ] {
            let input = Input::from_text("-".as_ref(), text);
            let mut converted = input.convert(program).unwrap();
            converted.reword_for_following();
            assert_eq!(
                (converted.severity(), converted.remarks.len()),
                (Some(severity), count),
                "{:#?}",
                converted.findings
            );
            assert_eq!(converted.needs_review(), severity > Severity::Assumption);
            assert_eq!(converted.is_exact(), severity < Severity::Warning);
            for (old, new) in converted.remarks.iter().zip(&converted.findings) {
                assert_eq!((&old.what, &old.help), (&new.what, &new.help));
            }
        }
    }
}
