//! `reasons.md`, from the reason tables of `watchfire-wire`.

use watchfire_wire::{Cause, Reason, Unmeasured};

use super::{Markdown, prose, read, sentence};

const INTRODUCTION: &str = "
# Reasons

Every probe result and every verdict has a reason. The reason's *key* appears in JSON output, events
and metric labels. The reason's numeric *code* appears in the shared-memory table and in the C
library. The reasons, their keys and their codes never change between versions.

Each key links to its meaning and its remedy in the runbook, and its code follows in parentheses.
";

/// The reasons of an origin that is healthy.
const PASSING: [Reason; 3] = [Reason::Passed, Reason::Degraded, Reason::Silent];

#[test]
fn reference_is_current() {
    let runbook = read("docs/operations/runbook.md").replace('\n', " ");
    let mut page = Markdown::new("wire/src/verdict.rs", INTRODUCTION);
    let mut section = |text: &str, causes: Vec<Cause>| {
        let item = |cause: &Cause| {
            let key = cause.key();
            let meaning = prose(&sentence(cause.words()));
            assert!(
                runbook.contains(&format!(" ### {key}  {meaning} ")),
                "the runbook needs a section {key} that starts with: {meaning}"
            );
            format!(
                "[`{key}`](../operations/runbook.md#{key}) ({})",
                cause.code(),
            )
        };
        page.block(text);
        page.list(causes.iter().map(item));
    };
    section(
        "## Passed\n\nA probe with the outcome `pass` counts toward an Up verdict.",
        PASSING.map(Reason::cause).to_vec(),
    );
    let failing = Reason::ALL.iter().filter(|it| !PASSING.contains(it));
    section(
        "## Failed\n\nA probe with the outcome `fail` counts toward a Down verdict.",
        failing.map(|it| it.cause()).collect(),
    );
    section(
        "## Not measured\n\nThe outcome `not_measured` means that no probe tested the origin, usually \
         because of a problem on the\nagent's own server. A probe that is not measured does not \
         count as a failure of the origin.",
        Unmeasured::ALL.iter().map(|it| it.cause()).collect(),
    );
    page.assert_committed("reasons.md");
}
