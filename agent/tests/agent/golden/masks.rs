//! Replaces the parts of a subcommand's output that differ between runs or hosts.

use regex::Regex;

const EXAMPLE: &str = include_str!("../../../examples/agent.toml");

/// The padding of a column depends on the width of the measured values in it.
const PADDING: (&str, &str) = (r"([^ \n]) {3,}", "$1  ");

/// Applied to all output, in this order: a pattern and its replacement.
const COMMON: &[(&str, &str)] = &[
    (r"[0-9]{4}-[0-9-]{5}T[0-9:.]+Z", "[TIME]"),
    (r"\(down for [0-9.]+ s\)", "(down for [N] s)"),
    // A build from an archive has no commit.
    (
        r#"(watchfire |version=")[0-9]+\.[0-9]+\.[0-9]+( \(\w+\))?"#,
        "$1[VERSION]",
    ),
    // The phases of `check` are in a column of fixed width, which is kept.
    (
        r"(?m)^(  [a-z ]{12})[ 0-9]{5}\.[0-9]{3} ms$",
        "$1      [N] ms",
    ),
    (r"(?-u:\b)[0-9]{13}(?-u:\b)", "[EPOCH]"),
    (r"([0-9]+m )?[0-9]+[ms] ago", "[AGE] ago"),
    (r" +[0-9]+(\.[0-9]+)? ms(?-u:\b)", " [N] ms"),
];

/// Applied afterwards to the output of each command line that starts with the first text.
const BY_SUBCOMMAND: &[(&str, &[(&str, &str)])] = &[
    ("check tls", &[("in [0-9]+ days", "in [N] days")]),
    ("key new --id", &[("[0-9A-Za-z+/=]{40,}", "[KEY]")]),
    (
        "status",
        &[
            (r"uptime ([0-9]+m )?[0-9]+[ms]", "uptime [AGE]"),
            (r"digest [0-9a-f]{16}", "digest [DIGEST]"),
            (r" for ([0-9]+m )?[0-9]+[ms] \[", " for [AGE] ["),
            (r"(?m)^([a-z_]+)( +[0-9]+){4}$", "$1  [N]  [N]  [N]  [N]"),
            // Only counters above zero are listed.
            (r"(?m)(^[a-z_]+ +[0-9]+\n)+", "[COUNTER]  [N]\n"),
            PADDING,
        ],
    ),
    (
        "why",
        &[
            (r"last [0-9]+ probes?", "last [N] probes"),
            (r"[0-9]+ (passed,|failed \(|not measured \()", "[N] $1"),
            (r"(?m)^  [▁▂▃▄▅▆▇█x?]+  \(", "  [SPARKLINE]  ("),
            (
                r"(?m)(^  \[TIME\]  [^\n]* total \[N\] ms\n)+",
                "  [PROBES]\n",
            ),
        ],
    ),
    (
        "top",
        &[
            (r"[0-9]{2}:[0-9]{2}:[0-9]{2}", "[TIME]"),
            (r"  [0-9]+s ", "  [AGE] "),
            (r"\n{3,}", "\n\n"),
            // The first verdicts of the two origins arrive in either order.
            (
                r"(?m)(^\[TIME\] +(shop|db) +unknown [^\n]*\n){2}",
                "[FIRST VERDICTS]\n",
            ),
            PADDING,
        ],
    ),
    (
        "table",
        &[
            (r"  [0-9]+s ", "  [AGE] "),
            (r"(writes +)[0-9]+(.*, currently )[0-9]+", "$1[N]$2[N]"),
            (r"mean [0-9.]+, max [0-9]+", "mean [N], max [N]"),
            (r"PID [0-9]+", "PID [PID]"),
        ],
    ),
    ("table dump", &[PADDING]),
    (
        "doctor",
        &[
            // Findings about the test's own files and agent are marked, and the others dropped.
            (
                r"(?m)^([a-zA-Z]+ +(configuration|table|mtu|join|agent|members|keys)  )",
                "@$1",
            ),
            (r"(?m)^(ok|advice|WRONG) [^\n]*\n( {8}[^\n]*\n)*", ""),
            (r"(?m)^@", ""),
            (r"[0-9]+ MiB", "[N] MiB"),
        ],
    ),
    // Warnings at startup are about the host.
    ("run", &[(r"(?m)^\[TIME\]  WARN [^\n]*\n", "")]),
    ("bench origins", &[(r":[0-9]+", ":[PORT]")]),
    (
        "bench probe",
        &[
            // The lines for each second, and the limit, depend on the load of the machine.
            (r"(?m)(^ +(warm-up|[0-9.]+ s) [^\n]*\n)+", "  [SAMPLES]\n"),
            (r"(?m)^Limit: [^\n]*", "Limit: [LIMIT]"),
            NUMBERS,
            PADDING,
            ("io_uring|epoll", "[BACKEND]"),
        ],
    ),
    ("demo", &[NUMBERS, (r"(?m)^note: [^\n]*\n", "")]),
];

const NUMBERS: (&str, &str) = (r"(?m)(^ +|(?-u:\b))[0-9]+(\.[0-9]+)?", "[N]");

/// Returns `output` of the command line `line` with every mask applied.
pub(super) fn apply(line: &str, output: &str) -> String {
    let specific = BY_SUBCOMMAND.iter().filter(|it| line.starts_with(it.0));
    let masks = COMMON.iter().chain(specific.flat_map(|it| it.1));
    let output = output.replace(EXAMPLE, "[the content of agent/examples/agent.toml]\n");
    masks.fold(output, |text, (pattern, replacement)| {
        let pattern = Regex::new(pattern).unwrap();
        pattern.replace_all(&text, *replacement).into_owned()
    })
}
