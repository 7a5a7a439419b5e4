//! An origin with several checks has one verdict. Each check is probed once, and every subcommand
//! lists all checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::origin::{Origin, Reply};
use crate::support::schedule::assert_probed_every;
use crate::support::{Agent, Pop, origin_toml};
use serde_json::Value;
use watchfire_table::TableVerdict::{Down, Up};

const TIMEOUT: Duration = Duration::from_secs(30);

fn text(agent: &Agent, args: &[&str]) -> (Option<i32>, String) {
    let output = agent.cli(args);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), text)
}

#[test]
fn several_checks_produce_one_verdict_and_every_subcommand_lists_them() {
    let is_failing = Arc::new(AtomicBool::new(false));
    let shared_flag = Arc::clone(&is_failing);
    let origin = Origin::new("127.0.0.1", move |path| {
        let fails = shared_flag.load(Ordering::Relaxed) && path == "/db";
        Reply::Status(if fails { 503 } else { 200 })
    });
    let addr = origin.addr;
    let two = "[[origin.check]]\nuse = \"app\"\n[[origin.check]]\npath = \"/db\"\n";
    let one = |name: &str, more: &str| origin_toml(name, addr, more);
    let origins = [
        "[defaults]\ninterval = \"500ms\"\ntimeout = \"300ms\"\n[check.app]\npath = \"/app\"\n",
        &one("both", two),
        &one("either", &format!("combine = \"any\"\n{two}")),
        &one("app", "use = \"app\"\n"),
    ]
    .concat();
    let mut pop = Pop::new(2);
    pop.start_with(&origins);
    pop.wait_for(Up, 3, TIMEOUT);
    pop.wait_until_converged(["both"]);
    assert_probed_every(Duration::from_millis(500), 8, || {
        ["/app", "/db"].map(|path| origin.arrivals(path)).into()
    });

    is_failing.store(true, Ordering::Relaxed);
    pop.wait_for(Down, 1, TIMEOUT);
    pop.wait_for(Up, 2, TIMEOUT);
    let agent = &pop.agents[0];
    let status = agent.status();
    assert_eq!((&status["up"], &status["down"]), (&2.into(), &1.into()));
    assert_eq!(
        (&status["origins"], &status["checks"]),
        (&3.into(), &2.into())
    );

    let why = agent.json(&["why", "both"]);
    assert_eq!(
        (&why["verdict"], &why["combine"]),
        (&"down".into(), &"all".into())
    );
    assert_eq!(why["reason"], "bad_status");
    let verdicts = ["/checks/0/verdict", "/checks/1/verdict"].map(|at| why.pointer(at).unwrap());
    assert_eq!(verdicts, ["up", "down"]);
    assert_eq!(why["checks"][0]["called"], "app");
    assert_eq!(
        why["check"], why["checks"][1]["check"],
        "the one that decides"
    );
    assert_eq!(why["history"].as_array().unwrap().len(), 2, "{why}");
    let why = agent.json(&["why", "either"]);
    assert_eq!(
        (&why["verdict"], &why["combine"]),
        (&"up".into(), &"any".into())
    );
    assert_eq!(why["history"].as_array().unwrap().len(), 1, "{why}");
    let (_, said) = text(agent, &["why", "both"]);
    assert!(
        said.contains("all of these must pass") && said.contains("   *"),
        "{said}"
    );
    let why = agent.json(&["why", "app"]);
    assert!(why["combine"].is_null() && why["checks"] == Value::Array(vec![]));

    let (_, events) = text(agent, &["events", "--name", "both", "--json"]);
    let last: Value = serde_json::from_str(events.lines().last().unwrap()).unwrap();
    assert_eq!((&last["from"], &last["to"]), (&"up".into(), &"down".into()));

    let (code, said) = text(agent, &["check", "both"]);
    assert_eq!(code, Some(1), "{said}");
    assert!(
        said.contains("1 of 2 checks passed; 2 must pass (combine: all)"),
        "{said}"
    );
    let (code, said) = text(agent, &["check", "either"]);
    assert_eq!(code, Some(0), "{said}");
    let seen = agent.json(&["check", "both", "--everywhere"]);
    let seen = seen.as_array().unwrap();
    let failed = seen.iter().filter(|it| it["outcome"] == "fail");
    assert_eq!((seen.len(), failed.count()), (4, 2), "{seen:?}");
    assert_eq!(
        (&seen[0]["check"], &seen[3]["check"]),
        (&"app".into(), &"http".into())
    );

    // Changing `combine` does not change the checks.
    agent.write_origins(&origins.replace("\"any\"", "\"at least 2\""));
    let diff = agent.json(&["config", "diff"]);
    assert_eq!(diff["changed"], serde_json::json!(["either"]), "{diff}");
    agent.cli(&["reload"]);
    agent.wait("two origins Down", TIMEOUT, || agent.count(Down) == 2);
    is_failing.store(false, Ordering::Relaxed);
    pop.wait_for(Up, 3, TIMEOUT);
}
