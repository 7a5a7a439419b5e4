//! Three POPs, each with a real Prometheus, write to a fourth. The configurations and rules are the
//! supplied ones, with shorter durations.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use serde_json::{Value, json};
use watchfire_table::TableVerdict::Up;

use super::dashboard::has_data;
use super::{FaultyPop, Prometheus, TIMEOUT, origin, repository};
use crate::support::free_addresses;
use crate::support::origin::{Origin, Reply};

const POPS: [&str; 3] = ["ams", "fra", "a\"}{{.}}\\"];
const DEAD: &str = "dead\"},{{.}}\\";
const TENANT: &str = "a.b\"c\\";
const BLOCKED: usize = 6;
const HEALTHY: usize = 12;

const ORIGIN_IS_DEAD: u8 = 1;
const ORIGINS_BLOCK_FRA: u8 = 2;

fn supplied(name: &str) -> String {
    let text = fs::read_to_string(repository().join("docs/monitoring").join(name)).unwrap();
    text.replace("interval: 30s", "interval: 1s")
        .replace("interval: 1m", "interval: 1s")
        .replace("for: 1m", "for: 3s")
        .replace("for: 2m", "for: 3s")
        .replace("< 120", "< 15")
}

/// Starts a POP whose probes carry its `index` in their path, and its Prometheus.
fn start_pop(
    index: usize,
    server: SocketAddr,
    central: SocketAddr,
    folder: &Path,
) -> (FaultyPop, Prometheus) {
    let at = |name: &str, class: &str| origin(name, server, &format!("{class}/{index}/{name}"));
    let dead = at("NAME", "dead").replacen("\"NAME\"", &json!(DEAD).to_string(), 1);
    let mut origins = format!("{dead}tenant = {}\n", json!(TENANT));
    origins.extend((0..BLOCKED).map(|n| at(&format!("b{n}"), "blocked")));
    origins.extend((0..HEALTHY).map(|n| at(&format!("h{n}"), "healthy")));
    let origins = origins.replace("300ms", "1s").replace("150ms", "5s");
    let agents = FaultyPop::new(POPS[index], 2);
    for agent in &agents.pop.agents {
        agent.write_origins(&origins);
    }
    let config = supplied("fleet/pop-prometheus.yml")
        .replace("192.0.2.1:9946", &agents.metrics[0].to_string())
        .replace("192.0.2.2:9946", &agents.metrics[1].to_string())
        .replace("\"ams1\"", &json!(POPS[index]).to_string())
        .replace("fleet.example.net:9090", &central.to_string())
        .replace(
            "    write_rel",
            "    queue_config: { batch_send_deadline: 200ms }\n    write_rel",
        );
    fs::write(folder.join("alerts.yml"), supplied("alerts.yml")).unwrap();
    fs::write(
        folder.join("pop-rules.yml"),
        supplied("fleet/pop-rules.yml"),
    )
    .unwrap();
    let agents = agents.start();
    agents.pop.wait_for(Up, 1 + BLOCKED + HEALTHY, TIMEOUT);
    (agents, Prometheus::run(folder, &config, false))
}

/// Returns the name, POP, origin and tenant of each firing alert.
fn firing(central: &Prometheus) -> Value {
    let answer = central.ask("alerts");
    let alerts = answer["alerts"].as_array().into_iter().flatten();
    let labels =
        |it: &Value| json!(["alertname", "pop", "origin", "tenant"].map(|key| &it["labels"][key]));
    alerts
        .filter(|it| it["state"] == "firing")
        .map(labels)
        .collect()
}

/// Returns the queries of the dashboard and of the runbook, as Grafana would send them.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&supplied("fleet/dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let panels = panels.map(|it| it["targets"][0]["expr"].as_str().unwrap());
    let variables = dashboard["templating"]["list"].as_array().unwrap().iter();
    let variables = variables.filter_map(|it| it["query"].as_str()?.strip_prefix("label_values("));
    let variables = variables.map(|it| it.rsplit_once(',').unwrap().0);
    let runbook = fs::read_to_string(repository().join("docs/operations/runbook.md")).unwrap();
    let runbook = runbook.split_once("```promql\n").unwrap().1;
    let runbook = runbook.split_once("```").unwrap().0;
    let fill = |query: &str| {
        (query.replace("${fleet:regex}", ".*"))
            .replace("${tenant:regex}", &regex::escape(TENANT))
            .replace("$__range", "5m")
            .replace("\"shop-1\"", &json!(DEAD).to_string())
    };
    panels.chain(variables).chain([runbook]).map(fill).collect()
}

#[test]
fn each_incident_gives_exactly_one_central_alert() {
    if !watchfire_testkit::has_program("prometheus") {
        return;
    }
    let fault = Arc::new(AtomicU8::new(0));
    let active = Arc::clone(&fault);
    let server = Origin::new("127.0.0.1", move |path| {
        match active.load(Ordering::Relaxed) {
            ORIGIN_IS_DEAD if path.starts_with("/dead/") => Reply::Status(503),
            ORIGINS_BLOCK_FRA if path.starts_with("/blocked/1/") => Reply::Status(403),
            _ => Reply::Status(200),
        }
    });
    let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let rules = supplied("fleet/central-rules.yml");
    fs::write(folders[3].path().join("central-rules.yml"), rules).unwrap();
    let config = supplied("fleet/central-prometheus.yml");
    let central = Prometheus::run(folders[3].path(), &config, false);
    let start =
        |index: usize| start_pop(index, server.addr, central.address, folders[index].path());
    let [(ams, ams_prometheus), (mut fra, _fra_prometheus), third] = [0, 1, 2].map(start);
    let wait_for_data =
        |query: &str| ams.pop.agents[0].wait(query, TIMEOUT, || has_data(&central, query));
    let wait_for_alerts = |expected: Value| {
        ams.pop.agents[0].wait(&expected.to_string(), TIMEOUT, || {
            firing(&central) == expected
        });
    };
    wait_for_data("sum(fleet_pop:watchfire_complete) == 3");

    fault.store(ORIGIN_IS_DEAD, Ordering::Relaxed);
    wait_for_data("fleet_origin:watchfire_down_pops == 3");
    wait_for_alerts(json!([["WatchfireFleetOriginDown", null, DEAD, TENANT]]));
    for query in queries() {
        wait_for_data(&query);
    }
    let link_works = "absent(job:watchfire_remote_write_failing)";
    assert!(has_data(&ams_prometheus, link_works));

    fault.store(ORIGINS_BLOCK_FRA, Ordering::Relaxed);
    wait_for_data(&format!("fleet_pop:watchfire_origins_lost == {BLOCKED}"));
    wait_for_alerts(json!([["WatchfirePopLosesOrigins", "fra", null, null]]));

    // One POP loses only its agents, and another loses its Prometheus too.
    fra.pop.agents.iter_mut().for_each(|agent| agent.kill());
    wait_for_alerts(json!([["WatchfirePopSilent", "fra", null, null]]));
    drop(third);
    wait_for_data("count(ALERTS{alertname='WatchfirePopSilent',alertstate='firing'}) == 2");

    let ever = "count(count_over_time(ALERTS{alertstate='firing'}[1h])) == 4";
    assert!(
        has_data(&central, ever),
        "another alert has fired in between"
    );
}

#[test]
fn a_pop_pages_by_itself_if_its_remote_write_has_never_worked() {
    if !watchfire_testkit::has_program("prometheus") {
        return;
    }
    let is_dead = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&is_dead);
    // This server is also a receiver that rejects every remote write.
    let server = Origin::new("127.0.0.1", move |path| match path {
        "/api/v1/write" => Reply::Status(404),
        _ if path.starts_with("/dead/") && fails.load(Ordering::Relaxed) => Reply::Status(503),
        _ => Reply::Status(200),
    });
    let pops = [server.addr, free_addresses(1)[0]].map(|receiver| {
        let folder = tempfile::tempdir().unwrap();
        (start_pop(0, server.addr, receiver, folder.path()), folder)
    });
    is_dead.store(true, Ordering::Relaxed);
    let pages = "ALERTS{alertname='WatchfireOriginDown',remote_write='failing',alertstate='firing'} \
                 and on (pop) ALERTS{alertname='WatchfireRemoteWriteFailing',alertstate='firing'}";
    for ((agents, prometheus), _) in &pops {
        agents.pop.agents[0].wait("both pages", TIMEOUT, || has_data(prometheus, pages));
    }
}
