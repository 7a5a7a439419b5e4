//! If a check's egress does not exist on a server, only that check on that server is affected. The
//! agent logs the cause once, and a member that has the egress probes the check.

use std::net::TcpListener;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{Agent, Pop};
use watchfire_table::TableVerdict::{Down, Unknown, Up};

const TIMEOUT: Duration = Duration::from_secs(20);

fn origins(listener: &TcpListener, interface: &str) -> String {
    let addr = listener.local_addr().unwrap();
    let origin = |name: &str, more: &str| {
        format!(
            "[[origin]]\nname = \"{name}\"\naddress = \"{addr}\"\nkind = \"tcp\"\n\
             interval = \"300ms\"\ntimeout = \"200ms\"\n{more}\n"
        )
    };
    origin("plain", "") + &origin("by", &format!("interface = \"{interface}\"\n"))
}

fn assert_unaffected(agent: &Agent) {
    agent.assert_healthy(|name| name.contains("no_way") || name.ends_with("unmeasurable"));
}

#[test]
fn an_egress_that_no_member_has_is_logged_once() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut pop = Pop::new(3);
    pop.start_with(&origins(&listener, "nowhere0"));
    pop.wait_for(Up, 1, TIMEOUT);
    // In this window, the check must not move between members or be logged again.
    sleep(Duration::from_secs(3));
    for agent in &pop.agents {
        assert_eq!((agent.count(Up), agent.count(Unknown)), (1, 1));
        let why = agent.why("by");
        assert_eq!(why["reason"], "no_way");
        let because = why["because"].as_str().unwrap();
        assert!(
            because.contains("\"nowhere0\" does not exist on this host"),
            "{because}"
        );
        let log = agent.log();
        assert_eq!(log.matches("is not probed").count(), 1, "{log}");
        assert_unaffected(agent);
    }
}

/// Returns whether the shell command `line` succeeds. If it fails, reports a skip.
fn works(line: &str) -> bool {
    let status = Command::new("sh").args(["-c", line]).status();
    let works = status.is_ok_and(|status| status.success());
    if !works {
        watchfire_testkit::report_skip(format!("this command fails on this host: {line}"));
    }
    works
}

const WITHOUT_NET_CAPABILITIES: &str =
    "setpriv --bounding-set=-net_admin,-net_raw --inh-caps=-net_admin,-net_raw";

#[test]
fn the_member_with_the_egress_probes_for_all() {
    if !works(&format!("{WITHOUT_NET_CAPABILITIES} true")) {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut pop = Pop::new(3);
    let powerless = WITHOUT_NET_CAPABILITIES.split(' ').map(str::to_owned);
    pop.agents[0].wrapper = powerless.collect();
    for agent in &mut pop.agents {
        let toml = origins(&listener, "lo").replace("interface = \"lo\"", "mark = 7");
        agent.write_origins(&toml);
        agent.start();
    }
    // The unprivileged agent shows the verdict of the members that may set a mark.
    pop.wait_for(Up, 2, TIMEOUT);
    let why = pop.agents[0].why("by");
    assert_eq!(
        (&why["verdict"], &why["probed_here"]),
        (&"up".into(), &false.into())
    );
    let because = why["because"].as_str().unwrap();
    assert!(
        because.contains("give the agent CAP_NET_ADMIN"),
        "{because}"
    );
    assert_eq!(pop.agents[1].status()["checks_refused"], 0);
    // It also receives their Down verdict.
    drop(listener);
    for agent in &pop.agents {
        agent.wait("two origins Down", TIMEOUT, || agent.count(Down) >= 2);
    }
    pop.agents.iter().for_each(assert_unaffected);
}

#[test]
fn an_interface_that_comes_and_goes_is_noticed() {
    if !works("unshare --net --map-root-user true") {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    // A private network namespace keeps the host's interfaces untouched.
    let inside = "ip link set lo up && exec \"$0\" \"$@\"";
    let behind = ["unshare", "--net", "--map-root-user", "sh", "-c", inside];
    agent.wrapper = behind.map(str::to_owned).into();
    agent.write_origins(&origins(&listener, "wfway0"));
    agent.start();
    agent.wait_for_status(TIMEOUT);
    let agent = &pop.agents[0];
    let refused = |wanted: u64| {
        agent.wait("the refused checks", TIMEOUT, || {
            agent.status()["checks_refused"] == wanted
        });
    };
    let link = |what: &str| {
        let enter = format!("nsenter -t {} -U --preserve-credentials -n", agent.pid());
        assert!(works(&format!("{enter} ip link {what}")), "{what}");
    };
    refused(1);
    link("add wfway0 type veth peer name wfway1");
    refused(0);
    link("del wfway0");
    refused(1);
    let log = agent.log();
    assert!(log.contains("origin \"by\" can now be probed"), "{log}");
}
