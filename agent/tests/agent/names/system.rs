//! The hosts file, the search list and all forms of names, against unbound.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};

use super::*;
use crate::support::program::Running;
use crate::support::tls;

/// Starts unbound with `records`, and makes the POP's first agent use it, its own hosts file and
/// a Kubernetes search list. Returns `None` if unbound is not installed.
fn start_unbound(pop: &Pop, records: &[String]) -> Option<Running> {
    let program = watchfire_testkit::program("unbound");
    if !watchfire_testkit::has_program("unbound") {
        return None;
    }
    let (port, agent) = (watchfire_testkit::free_port(), &pop.agents[0]);
    let mut conf = format!(
        "server:\ninterface: 127.0.0.1@{port}\nusername: \"\"\nchroot: \"\"\npidfile: \"\"\n\
         directory: \"\"\nuse-syslog: no\nmodule-config: iterator\nlocal-zone: . static\n\
         local-zone: test. static\n"
    );
    for record in records {
        writeln!(conf, "local-data: \"{record}\"").unwrap();
    }
    let file = pop.path().join("unbound.conf");
    fs::write(&file, conf).unwrap();
    let search = "search shop.svc.test svc.test\noptions ndots:5 unknown\nnameserver nonsense\n";
    fs::write(agent.home.join("resolv.conf"), search).unwrap();
    fs::write(agent.home.join("hosts"), "127.0.0.1 in-hosts pinned.test\n").unwrap();
    agent.edit(
        "[table]",
        &format!(
            "[resolver]\nnameservers = [\"127.0.0.1:{port}\"]\nresolv_conf = \"resolv.conf\"\n\
             hosts_file = \"hosts\"\n[table]"
        ),
    );
    let mut command = Command::new(program);
    let server = command.args(["-d", "-c"]).arg(file).stderr(Stdio::null());
    Some(Running(server.spawn().unwrap()).wait_for_port(port))
}

#[test]
fn the_agent_and_check_resolve_every_form_of_name() {
    let mut pop = Pop::new(1);
    let server = Origin::new("127.0.0.1", always_ok);
    let port = server.addr.port();
    let hosts = [
        "web.shop.svc.test",
        "shop_web_1",
        "_a.test",
        "-a-.test",
        "large.test",
    ];
    let mut records: Vec<_> = hosts.map(|name| format!("{name}. A 127.0.0.1")).into();
    let services = [
        "web.service.consul",
        "_web._blue.service.consul",
        "_h._tcp.web.svc.test",
    ];
    records.extend(services.map(|name| format!("{name}. SRV 1 1 {port} shop_web_1.")));
    records.push("pinned.test. A 127.0.0.99".into());
    // unbound does not follow a CNAME in its local data.
    records.push("alias.test. CNAME shop_web_1.".into());
    // This answer needs TCP.
    records.extend((1..100).map(|n| format!("large.test. A 127.62.0.{n}")));
    let Some(_unbound) = start_unbound(&pop, &records) else {
        return;
    };
    let more = [
        "localhost",
        "in-hosts",
        "pinned.test",
        "web",
        "WEB.shop",
        "web.shop.svc.test.",
        "alias.test",
    ];
    let mut addresses: Vec<_> = hosts
        .iter()
        .chain(&more)
        .map(|it| format!("{it}:{port}"))
        .collect();
    addresses.extend(
        services
            .iter()
            .chain(&["_h._tcp.web"])
            .map(|it| format!("srv:{it}")),
    );
    let origins = addresses
        .iter()
        .enumerate()
        .map(|(n, it)| origin(&format!("o{n}"), it, ""));
    pop.agents[0].write_origins(&origins.collect::<String>());
    for (n, address) in addresses.iter().enumerate() {
        let once = pop.agents[0].cli(&["check", &format!("o{n}")]);
        assert!(once.status.success(), "{address}: {once:?}");
    }
    pop.agents[0].start();
    pop.wait_for(Up, addresses.len(), TIMEOUT);
}

#[test]
fn a_tenant_gets_neither_the_hosts_file_nor_the_search_list() {
    let mut pop = Pop::new(1);
    let server = Origin::new("127.0.0.1", always_ok);
    let port = server.addr.port();
    let Some(_unbound) = start_unbound(&pop, &["db.svc.test. A 127.0.0.1".into()]) else {
        return;
    };
    let tenants = "tenant = \"acme\"\npath = \"/tenant\"";
    let origins = [
        // The same check as the operator's, and before it.
        origin("same", &format!("db:{port}"), "tenant = \"acme\""),
        origin("shop", &format!("db:{port}"), ""),
        origin("searched", &format!("db:{port}"), tenants),
        origin("listed", &format!("in-hosts:{port}"), tenants),
    ];
    pop.agents[0].write_origins(&origins.concat());
    // The second run starts from the addresses that the first one persisted.
    for _ in 0..2 {
        pop.agents[0].start();
        let agent = &pop.agents[0];
        agent.wait_for_log("local_names", TIMEOUT);
        pop.wait_for(Up, 2, TIMEOUT);
        for name in ["searched", "listed"] {
            agent.wait(name, TIMEOUT, || {
                let why = agent.cli(&["why", name, "--json"]).stdout;
                String::from_utf8_lossy(&why).contains("name_not_found")
            });
            assert_eq!(transitions(agent, name), [""; 0]);
        }
        wait("the search list", agent, |agent| {
            why(agent)["resolved"]["source"] == "db.svc.test"
        });
        let why = why(agent);
        assert!(
            why["sent"]
                .as_str()
                .unwrap()
                .contains(&format!("Host: db:{port}")),
            "{why}"
        );
        pop.agents[0].stop();
    }
    pop.agents[0].edit("[resolver]", "[resolver]\nlocal_names = \"all\"");
    pop.agents[0].start();
    pop.wait_for(Up, 4, TIMEOUT);
    fs::write(pop.agents[0].home.join("hosts"), "127.0.0.98 in-hosts\n").unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
}

#[test]
fn tls_verifies_a_name_with_an_underscore_and_a_trailing_dot() {
    let pop = Pop::new(1);
    let Some(_unbound) = start_unbound(&pop, &["web_1.test. A 127.0.0.1".into()]) else {
        return;
    };
    let agent = &pop.agents[0];
    tls::certificate(&agent.home, "/CN=origin", "DNS:web_1.test");
    let (_server, port) = tls::serve(&agent.home, &["-www"]);
    let keys = "kind = \"https\"\nca_file = \"cert\"";
    agent.write_origins(&origin("shop", &format!("web_1.test.:{port}"), keys));
    agent.cli_ok(&["check", "shop"]);
}
