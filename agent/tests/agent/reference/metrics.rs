//! `metrics.md`, from a scrape of an agent in which every metric family has a series.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use regex::Regex;
use watchfire_origin::{Farm, FarmOptions};

use super::{Markdown, code, prose, read};
use crate::support::origin::{Origin, Reply};
use crate::support::tls::{certificate, serve};
use crate::support::{Pop, scrape};

const INTRODUCTION: &str = "
# Metrics

Each agent serves its metrics at the path `/metrics` on the address in `metrics.listen`. The
scraper's `Accept` header selects the Prometheus text format, OpenMetrics or Prometheus protobuf.
[Monitoring](../operations/monitoring.md) explains how to set up scraping, alerts and the dashboard.

- Counters and histograms cover one agent, and they restart from zero when that agent restarts.
- Some metrics appear only when they apply. For example, `watchfire_events_delivered_total` appears
  only if the agent is configured to send events to a webhook or to NATS.
- A histogram exports the usual `_bucket`, `_sum` and `_count` series. In the protobuf format,
  `watchfire_probe_duration_seconds` and `watchfire_probe_lateness_seconds` are also native
  histograms.

The type and the labels of each metric follow its name. The [glossary](../../GLOSSARY.md) defines the terms.
";

/// The sections of the page, each with prefixes of metric names. The longest prefix wins.
const AREAS: &[(&str, &str)] = &[
    (
        "Agent and configuration",
        "build uptime config draining log_ members_behind state_ table_",
    ),
    ("Origins and checks", "origin checks reference"),
    ("Probes", "probe"),
    ("Proxies", "integration proxy_in servers staged sync_"),
    (
        "Local verdicts",
        "local_ sample_ checks_local origin_local unreachable cut_off",
    ),
    ("DNS", "name"),
    (
        "Overrides and freezes",
        "override frozen origins_forced pop_time",
    ),
    (
        "Events and history",
        "events happenings recorder probes_forgotten",
    ),
    (
        "Second opinions and the brake",
        "second_ opinions brake checks_held downs members_braked",
    ),
    (
        "Ownership",
        "backups shadows takeover handover probing_ checks_given checks_unmeasurable set outcomes \
         reports weak",
    ),
    ("Membership", "members swim epochs"),
    (
        "Replication",
        "batches bulk deltas logs_ notifies pulls repairs replica slots syncs transition_to",
    ),
    (
        "Gossip traffic and encryption",
        "bytes datagrams frames gossip key late non_member unsendable",
    ),
];

/// The section of a metric that matches no prefix.
const OTHER: &str = "Other metrics";

#[derive(Debug, Default)]
struct Family {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
    has_series: bool,
}

/// Parses the Prometheus text format.
fn parse(page: &str) -> BTreeMap<String, Family> {
    let label = Regex::new(r#"(\w+)="(?:[^"\\]|\\.)*""#).unwrap();
    let mut families: Vec<(String, Family)> = Vec::new();
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap();
            let family = Family {
                help: help.to_owned(),
                ..Family::default()
            };
            families.push((name.to_owned(), family));
            continue;
        }
        let (_, family) = families.last_mut().unwrap();
        if line.starts_with("# TYPE ") {
            family.kind = line.rsplit(' ').next().unwrap().to_owned();
        } else {
            family.has_series = true;
            let names = label.captures_iter(line).map(|it| it[1].to_owned());
            family.labels.extend(names.filter(|name| name != "le"));
        }
    }
    families.into_iter().collect()
}

/// Runs an agent until every family has a series, because only a series shows a family's labels.
fn scrape_every_family() -> BTreeMap<String, Family> {
    let farm = Farm::start(FarmOptions {
        count: 2,
        ..FarmOptions::default()
    })
    .unwrap();
    let mut pop = Pop::new(2);
    // This origin ignores the first agent, which therefore marks it Down locally.
    let blocking = Origin::new("127.0.0.1", |_| Reply::HangFor("(node-0)"));
    let unmeasured = crate::support::unmeasured::start_unmeasured_origin(&pop);
    let define = |name: &str, origin: &Origin| {
        format!(
            "[[origin]]\nname = \"{name}\"\nkind = \"http\"\naddress = \"{}\"\n\
             interval = \"500ms\"\ntimeout = \"400ms\"\n",
            origin.addr
        )
    };
    let blocked = define("blocked", &blocking) + &define("unmeasured", &unmeasured);
    pop.agents[1].write_origins(&blocked);
    pop.agents[1].start();
    certificate(pop.path(), "/CN=origin.test", "DNS:origin.test");
    let (_server, port) = serve(pop.path(), &["-www"]);
    let agent = &mut pop.agents[0];
    agent.write_origins(&format!(
        "{blocked}[[origin]]\nname = \"shop\"\nkind = \"https\"\nverify = false\n\
         address = \"127.0.0.1:{port}\"\n\n\
         [[reference]]\nname = \"uplink\"\naddress = \"{}\"\n",
        farm.address(0)
    ));
    let webhook = format!("[events.webhook]\nurl = \"http://{}/\"\n", farm.address(1));
    let listen = agent.serve_metrics(&format!("origins = [\"*\"]\n\n{webhook}"));
    let files = "files = [\"origins.toml\"]\n";
    let proxy = "proxy = [{ kind = 'haproxy', socket = 'absent', pool = [{ match = '*' }] }]\n";
    let backend = format!("backend followed\n server a {} check\n", farm.address(1));
    std::fs::write(agent.home.join("haproxy.cfg"), backend).unwrap();
    let follow = "follow = [{ kind = 'haproxy', files = ['haproxy.cfg'] }]\n";
    agent.edit(files, &format!("{files}{proxy}{follow}"));
    agent.edit(
        "[origins]",
        "[reports]\nsocket = \"reports.sock\"\n[origins]",
    );
    agent.start();
    let drained = agent.cli(&["origin", "drain", "absent", "--for", "1h"]);
    assert!(drained.status.success(), "{drained:?}\n{}", agent.log());
    let mut sync = std::process::Command::new(crate::support::WATCHFIRE);
    sync.args(["sync", "haproxy", "absent", "--table"]);
    let _sync =
        crate::support::program::Running(sync.arg(agent.home.join("table")).spawn().unwrap());

    crate::membership::clone_agent(agent, agent).agents[0].run_to_exit();

    let mut families = BTreeMap::new();
    agent.wait("a series in every family", Duration::from_secs(30), || {
        agent.cli(&["origin", "report", "blocked"]);
        agent.cli(&["origin", "report", "unmeasured"]);
        families = parse(&scrape(listen, "text/plain"));
        // While the gossip thread is unresponsive, a scrape has only one family.
        families.len() > 1 && families.values().all(|it| it.has_series)
    });
    families
}

/// Asserts that `families` has every metric and label that the compatibility record lists.
fn assert_complete(families: &BTreeMap<String, Family>) {
    let family = |name: &str| {
        let suffixes = ["_bucket", "_count", "_sum"].into_iter();
        let histograms = suffixes.filter_map(|it| name.strip_suffix(it).map(str::to_owned));
        let mut names = [name.to_owned(), format!("{name}_total")]
            .into_iter()
            .chain(histograms);
        names
            .find_map(|name| families.get(&name))
            .unwrap_or_else(|| panic!("{name} is missing"))
    };
    let record = read("tools/compat/released/agent.txt");
    assert!(record.contains("\nmetric ") && record.contains("\nlabel "));
    for line in record.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["metric", name, "->", "counter"] => {
                assert_eq!(family(&format!("{name}_total")).kind, "counter", "{line}");
            }
            ["metric", name, "->", kind] => assert_eq!(family(name).kind, kind, "{line}"),
            ["label", name, label, ..] if label != "le" && !label.contains('=') => {
                assert!(family(name).labels.contains(label), "{line}");
            }
            _ => {}
        }
    }
}

fn area(name: &str) -> &'static str {
    let name = name.strip_prefix("watchfire_").unwrap();
    let prefixes = AREAS
        .iter()
        .flat_map(|(title, all)| all.split(' ').map(|it| (*title, it)));
    let matching = prefixes.filter(|(_, prefix)| name.starts_with(prefix));
    matching
        .max_by_key(|(_, prefix)| prefix.len())
        .map_or(OTHER, |(title, _)| title)
}

#[test]
fn reference_is_current() {
    let families = scrape_every_family();
    assert_complete(&families);
    let mut page = Markdown::new(
        "the help texts in a scrape of a running agent",
        INTRODUCTION,
    );
    for title in AREAS.iter().map(|(title, _)| *title).chain([OTHER]) {
        let item = |(name, family): (&String, &Family)| {
            let labels = family.labels.iter().map(|it| format!(", {}", code(it)));
            let (kind, labels) = (&family.kind, labels.collect::<String>());
            format!("`{name}` ({kind}{labels}): {}", prose(&family.help))
        };
        let items: Vec<_> = families
            .iter()
            .filter(|(name, _)| area(name) == title)
            .map(item)
            .collect();
        if !items.is_empty() {
            page.block(&format!("## {title}"));
            page.list(items);
        }
    }
    page.assert_committed("metrics.md");
}
