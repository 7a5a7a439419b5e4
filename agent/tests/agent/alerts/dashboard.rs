//! Every query of the Grafana dashboard has data, with classic and with native histograms.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use watchfire_table::TableVerdict::{Down, Up};

use super::{FaultyPop, Prometheus, TIMEOUT, origin, repository};
use crate::support::origin::{Origin, Reply};

/// Enough origins for each agent to own some.
const ORIGINS: usize = 24;

/// Returns the dashboard's queries with Grafana's variables filled in.
fn queries() -> Vec<String> {
    let text = fs::read_to_string(repository().join("docs/monitoring/dashboard.json")).unwrap();
    let text = text
        .replace("$pop", "ams")
        .replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets.map(|target| target["expr"].as_str().unwrap().to_owned());
    queries.collect()
}

/// Returns whether `query` yields a series whose value is not NaN.
pub(super) fn has_data(prometheus: &Prometheus, query: &str) -> bool {
    let query: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
    let answer = prometheus.ask(&format!("query?query={query}"));
    let mut series = answer["result"].as_array().into_iter().flatten();
    series.any(|series| series["value"][1].as_str().is_some_and(|it| it != "NaN"))
}

/// Grafana applies a table's default unit to every column, and so formats the name 10042 as 10.0 K.
#[test]
fn tables_have_units_only_for_numeric_columns() {
    for file in ["dashboard.json", "fleet/dashboard.json"] {
        let text = fs::read_to_string(repository().join("docs/monitoring").join(file)).unwrap();
        let dashboard: Value = serde_json::from_str(&text).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter();
        for table in panels.filter(|panel| panel["type"] == "table") {
            let config = &table["fieldConfig"];
            assert!(config["defaults"]["unit"].is_null(), "{}", table["title"]);
            for rule in config["overrides"].as_array().into_iter().flatten() {
                assert_eq!(rule["matcher"]["options"], "number", "{}", table["title"]);
            }
        }
    }
}

#[test]
fn every_query_has_data_with_classic_and_with_native_histograms() {
    if !watchfire_testkit::has_program("prometheus") {
        return;
    }
    let fails = Arc::new(AtomicBool::new(false));
    let is_failing = Arc::clone(&fails);
    let server = Origin::new("127.0.0.1", move |path| match path {
        "/failing" if is_failing.load(Ordering::Relaxed) => Reply::Status(503),
        _ => Reply::Status(200),
    });
    let agents = FaultyPop::new("ams", 2);
    let healthy = (0..ORIGINS).map(|n| origin(&format!("o{n}"), server.addr, &n.to_string()));
    let healthy: String = healthy.collect();
    for agent in &agents.pop.agents {
        agent.write_origins(&(origin("failing", server.addr, "failing") + &healthy));
    }
    let mut agents = agents.start();
    let config = format!(
        "global: {{ scrape_interval: 1s }}\nscrape_configs:\n  - job_name: watchfire\n    \
         static_configs: [{{ targets: [\"{}\"], labels: {{ pop: ams }} }}]\n",
        agents.metrics[0]
    );
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let classic = Prometheus::run(folders[0].path(), &config, false);
    let native = Prometheus::run(folders[1].path(), &config, true);
    agents.pop.wait_for(Up, ORIGINS + 1, TIMEOUT);

    // A rate needs a sample from before the transition and the takeover.
    let buckets = "watchfire_probe_duration_seconds_bucket";
    let histogram = "histogram_count(watchfire_probe_duration_seconds)";
    let [agent, other] = &mut agents.pop.agents[..] else {
        panic!("there are two");
    };
    agent.wait("the first scrapes", TIMEOUT, || {
        has_data(&classic, buckets) && has_data(&native, histogram)
    });
    assert!(!has_data(&classic, histogram) && !has_data(&native, buckets));
    other.wait("its share of the checks", TIMEOUT, || {
        other.status()["checks_probed"] != 0
    });
    other.kill();
    fails.store(true, Ordering::Relaxed);
    agent.wait("the Down", TIMEOUT, || agent.count(Down) == 1);

    let queries = queries();
    assert!(queries.iter().any(|query| query.contains(buckets)));
    for (mode, prometheus) in [("classic", &classic), ("native", &native)] {
        for query in &queries {
            let what = format!("data for {query} with {mode} histograms");
            agent.wait(&what, TIMEOUT, || has_data(prometheus, query));
        }
    }
}
