//! Distinguishes notes from warnings, and words the remarks for a configuration that the agent follows.
//!
//! [`Remark`] cannot gain a field, so the converters mark a note by the phrases in its help.

use crate::{Converted, Remark};

const NO_ACTION: &str = "no action is needed";

/// The phrases for a server that the proxy does not check either.
const UNCHECKED: [&str; 2] = ["should always count as", "returns to service"];

/// The phrases that refer to a snapshot, and their replacements in order.
const SNAPSHOT_PHRASES: [(&str, &str); 8] = [
    (
        "uncomment the origin when",
        "no action is needed, because the agent adds the origin when",
    ),
    (
        ", then uncomment the origins",
        ", in the proxy's configuration or in an origins file",
    ),
    (
        ", then uncomment the origin",
        ", in the proxy's configuration or in an origins file",
    ),
    (
        "uncomment the origin",
        "use an origins file to define the origin",
    ),
    (" and convert again", ""),
    (", or follow the running proxy with [[origins.proxy]]", ""),
    ("convert the configuration again", "reload the proxy"),
    ("commented out", "omitted"),
];

impl Remark {
    /// Returns whether the remark needs no action, because it does not describe a difference from a running check.
    pub fn is_note(&self) -> bool {
        // A space would begin a condition.
        let is_unconditional = self
            .help
            .strip_prefix(NO_ACTION)
            .is_some_and(|rest| !rest.starts_with(' '));
        is_unconditional || UNCHECKED.iter().any(|phrase| self.help.contains(phrase))
    }
}

impl Converted {
    /// Returns whether every check that the proxy runs is converted exactly, so that any remark is a note
    /// or an assumption.
    pub fn is_exact(&self) -> bool {
        self.remarks
            .iter()
            .filter(|remark| !remark.is_note())
            .count()
            <= self.assumption_count
    }

    /// Removes the advice that applies only to a snapshot from the remarks.
    pub fn reword_for_following(&mut self) {
        for text in self
            .remarks
            .iter_mut()
            .flat_map(|remark| [&mut remark.what, &mut remark.help])
        {
            for (phrase, replacement) in SNAPSHOT_PHRASES {
                *text = text.replace(phrase, replacement);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Input, Program};

    #[test]
    fn only_a_difference_from_a_running_check_is_a_warning() {
        let haproxy = |rest| {
            format!("backend b\n server a 192.0.2.1:80 check\n server b 192.0.2.2:80 {rest}\n")
        };
        let vcl = "vcl 4.1;\nbackend a { .host = \"192.0.2.1\"; .probe = {} }\nbackend b { .host = \"192.0.2.2\"; }\n";
        for (program, text, is_exact) in [
            (Program::Haproxy, haproxy(""), true),
            (Program::Haproxy, haproxy("check disabled"), true),
            (
                Program::Haproxy,
                haproxy("check\nglobal\n spread-checks 5"),
                true,
            ),
            (
                Program::Haproxy,
                haproxy("check ssl verify none crl-file a"),
                false,
            ),
            (Program::Varnish, vcl.to_owned(), true),
        ] {
            let mut converted = Input::from_text("-".as_ref(), &text)
                .convert(program)
                .unwrap();
            converted.reword_for_following();
            let remarks = format!("{:?}", converted.remarks);
            assert_eq!(
                (converted.needs_review(), converted.is_exact()),
                (true, is_exact),
                "{remarks}"
            );
            assert!(
                !remarks.contains("comment") && !remarks.contains("convert again"),
                "{remarks}"
            );
        }
    }
}
