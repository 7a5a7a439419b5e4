//! Words the remarks for a configuration that the agent follows.

use crate::Converted;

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

impl Converted {
    /// Removes the advice that applies only to a snapshot from the remarks.
    pub fn reword_for_following(&mut self) {
        for remark in &mut self.findings {
            for (phrase, replacement) in SNAPSHOT_PHRASES {
                remark.message = remark.message.replace(phrase, replacement);
                remark.help = remark.help.replace(phrase, replacement);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::remark::Severity;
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
            let remarks = format!("{:?}", converted.findings);
            let severity = converted.severity();
            assert_eq!(
                (
                    severity > Some(Severity::Assumption),
                    severity <= Some(Severity::Note)
                ),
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
