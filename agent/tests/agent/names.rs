//! Origins with host names, which real agents resolve through a scripted DNS server.

mod addresses;
mod demand;
mod per_address;
mod system;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::dns::{Answer, Dns};
use crate::support::origin::{Origin, Reply};
use crate::support::schedule::assert_probed_every;
use crate::support::{Agent, Pop, watchfire};
use watchfire_table::TableVerdict::{Down, Unknown, Up};
use watchfire_testkit::StallMeter;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts two origins on different addresses and the same port.
fn start_twin_origins(
    plan: impl FnMut(&str) -> Reply + Send + Clone + 'static,
) -> [(Ipv4Addr, Origin); 2] {
    let [a, b] = addresses::block(2).try_into().unwrap();
    let first = Origin::new(&a.to_string(), plan.clone());
    let second = Origin::on((b, first.addr.port()), plan);
    [(a, first), (b, second)]
}

fn always_ok(_: &str) -> Reply {
    Reply::Status(200)
}

fn resolve_by(agent: &Agent, dns: &Dns) {
    agent.edit(
        "[table]",
        &format!(
            "[resolver]\nnameservers = [\"{}\"]\nttl_min = \"1s\"\ntimeout = \"1s\"\n\
             missing_after = \"2s\"\n\n[table]",
            dns.addr
        ),
    );
}

fn origins(name: &str, port: u16) -> String {
    format!(
        "[[origin]]\nname = \"shop\"\naddress = \"{name}:{port}\"\npath = \"/health\"\n\
         interval = \"500ms\"\ntimeout = \"300ms\"\n"
    )
}

fn why(agent: &Agent) -> serde_json::Value {
    agent.why("shop")
}

/// Returns an HTTP origin that is probed every 250 ms, with the keys `more`.
fn origin(name: &str, address: &str, more: &str) -> String {
    format!(
        "[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\ninterval = \"250ms\"\n\
         timeout = \"2s\"\n{more}\n"
    )
}

/// Starts a POP whose agents use `dns` and check `origins`.
fn start_pop(agents: usize, dns: &Dns, origins: &str) -> Pop {
    let mut pop = Pop::new(agents);
    for agent in &mut pop.agents {
        resolve_by(agent, dns);
        agent.write_origins(origins);
        agent.start();
    }
    pop
}

/// Returns the verdicts to which `name` has changed, in order.
fn transitions(agent: &Agent, name: &str) -> Vec<String> {
    let output = agent.cli(&["events", "--json", "--name", name]);
    let events = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let to = |event: serde_json::Value| event["to"].as_str().unwrap().to_owned();
    events.map(|event| to(event.unwrap())).collect()
}

fn wait(what: &str, agent: &Agent, holds: impl Fn(&Agent) -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !holds(agent) {
        assert!(
            Instant::now() < until,
            "{what}\n{}\n{}",
            why(agent),
            agent.log()
        );
        sleep(Duration::from_millis(100));
    }
}

/// Asserts that every table shows Up for the next `span`.
fn stays_up(pop: &Pop, span: Duration) {
    let began = Instant::now();
    while began.elapsed() < span {
        for agent in &pop.agents {
            let counts = (agent.count(Up), agent.count(Down), agent.count(Unknown));
            assert_eq!(counts, (1, 0, 0), "{}\n{}", why(agent), agent.log());
        }
        sleep(Duration::from_millis(50));
    }
}

/// The first name server's answer counts even if the second server responds sooner. If the first
/// server fails, the second server's answer counts.
#[test]
fn name_servers_are_asked_in_their_order() {
    let [(a, origin), _] = start_twin_origins(always_ok);
    let right = Dns::new(move |_| {
        sleep(Duration::from_millis(30));
        Answer::Addresses(vec![a], 1)
    });
    let [none, fails] = [Answer::NxDomain, Answer::ServFail].map(|says| Dns::switchable(says).0);
    for [first, second] in [[&right, &none], [&right, &fails], [&fails, &right]] {
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        resolve_by(agent, first);
        let one = format!("\"{}\"", first.addr);
        agent.edit(&one, &format!("{one}, \"{}\"", second.addr));
        agent.write_origins(&origins("shop.example", origin.addr.port()));
        agent.start();
        pop.wait_for(Up, 1, TIMEOUT);
    }
}

#[test]
fn differing_dns_caches_change_neither_the_owner_nor_the_verdict() {
    caches_differ("first", 2);
}

/// With `addresses = "all"`, a new address has its own phase. Each change can therefore add or
/// remove one probe.
#[test]
fn differing_dns_caches_keep_the_verdict_of_all_addresses() {
    caches_differ("all", 6);
}

fn caches_differ(addresses: &str, tolerance: usize) {
    let [(a, first), (b, second)] = start_twin_origins(always_ok);
    let mut pop = Pop::new(5);
    let began = Instant::now();
    let dns: Vec<_> = (0..5)
        .map(|behind| {
            // The address alternates every two seconds, and each server lags 2.5 s behind the
            // previous one.
            Dns::new(move |_| {
                let now = (began.elapsed() + Duration::from_secs(60)).as_secs() - 5 * behind / 2;
                let address = if (now / 2).is_multiple_of(2) { a } else { b };
                Answer::Addresses(vec![address], 1)
            })
        })
        .collect();
    for (agent, dns) in pop.agents.iter_mut().zip(&dns) {
        resolve_by(agent, dns);
        let origin = origins("shop.example", first.addr.port());
        agent.write_origins(&format!("{origin}addresses = \"{addresses}\"\n"));
        agent.start();
    }
    pop.wait_for(Up, 1, TIMEOUT);
    pop.wait_until_converged(["shop"]);
    let owners = |pop: &Pop| {
        let probing = pop
            .agents
            .iter()
            .filter(|agent| why(agent)["probed_here"] == true);
        probing.map(|agent| agent.name.clone()).collect::<Vec<_>>()
    };
    let owner = owners(&pop);
    assert_eq!(owner.len(), 1);
    let (stalls, started) = (StallMeter::start(), Instant::now());
    stays_up(&pop, Duration::from_secs(12));
    let span = started.elapsed();
    let (one, other) = (first.requests_within(span), second.requests_within(span));
    let due = (span.as_millis() / 500) as usize;
    let stalled_intervals = (stalls.stalled_since(started).as_millis() / 500) as usize;
    assert!(
        due.abs_diff(one + other) <= tolerance + 2 * stalled_intervals,
        "{one} and {other}, not {due}"
    );
    assert!(
        one >= due / 4 && other >= due / 4,
        "{one} and {other}: both are probed"
    );
    assert_eq!(owners(&pop), owner, "a new address is no new owner");
    for (agent, dns) in pop.agents.iter().zip(&dns) {
        let why = why(agent);
        let resolved = &why["resolved"];
        assert_eq!(resolved["name"], "shop.example");
        let address = resolved["address"].as_str().unwrap();
        assert!(
            address == a.to_string() || address == b.to_string(),
            "{why}"
        );
        let since_ms = resolved["since_ms"].as_u64().unwrap();
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        assert!((0..=4_000).contains(&(now_ms + 100 - since_ms)), "{why}");
        // The verdict has not changed since it became Up.
        assert!(now_ms - why["since_ms"].as_u64().unwrap() > 12_000, "{why}");
        let asked = dns.requests_within(Duration::from_secs(10));
        assert!((5..=12).contains(&asked), "{asked} questions in 10 s");
        assert!(
            agent
                .log()
                .contains("the addresses of shop.example changed from"),
            "{}",
            agent.log()
        );
        let text = agent.text(&["why", "shop"]);
        let is_there = |address: &Ipv4Addr| text.contains(&address.to_string());
        assert!(text.contains("shop.example"), "{text}");
        assert!([a, b].iter().any(is_there), "{text}");
        let status = agent.status();
        assert_eq!(
            (&status["names"]["names"], &status["names"]["failing"]),
            (&1.into(), &0.into())
        );
        assert!(
            status["counters"]["name_changes"].as_u64().unwrap() >= 3,
            "{status}"
        );
    }
    pop.agents[0].cli_ok(&["check", "shop", "--everywhere"]);
    let once = pop.agents[0].cli(&["check", "shop"]);
    let text = String::from_utf8_lossy(&once.stdout).into_owned();
    assert!(
        once.status.success() && text.contains("(host name shop.example)"),
        "{once:?}"
    );
}

#[test]
fn a_resolver_outage_changes_no_verdict() {
    let [(a, first), (b, second)] = start_twin_origins(always_ok);
    let (dns, says) = Dns::switchable(Answer::Addresses(vec![a], 2));
    let tell = |what: Answer| *says.lock().unwrap() = what;
    let pop = start_pop(2, &dns, &origins("shop.example", first.addr.port()));
    pop.wait_for(Up, 1, TIMEOUT);
    tell(Answer::Nothing);
    stays_up(&pop, Duration::from_secs(12));
    // A response from an address that was not queried is ignored.
    tell(Answer::FromElsewhere(b));
    stays_up(&pop, Duration::from_secs(4));
    tell(Answer::ServFail);
    stays_up(&pop, Duration::from_secs(4));
    assert_eq!(second.requests_within(TIMEOUT), 0);
    for agent in &pop.agents {
        let why = why(agent);
        assert_eq!(why["resolved"]["address"], a.to_string());
        assert!(why["resolved"]["failing"].is_string(), "{why}");
        assert_eq!(agent.status()["names"]["failing"], 1);
        let said = agent.text(&["status"]);
        assert!(
            said.contains("1 failing to resolve: shop.example"),
            "{said}"
        );
        let log = agent.log();
        assert_eq!(
            log.matches("failed to resolve shop.example").count(),
            1,
            "{log}"
        );
        assert!(
            !log.contains("ignoring response"),
            "a line for each datagram: {log}"
        );
    }
    // After the resolver recovers, the new address is probed within a TTL.
    tell(Answer::Addresses(vec![b], 2));
    let (stalls, alive) = (StallMeter::start(), Instant::now());
    while second.requests_within(TIMEOUT) == 0 {
        assert!(
            stalls.running_time_since(alive) < Duration::from_secs(5),
            "{}",
            pop.agents[0].log()
        );
        sleep(Duration::from_millis(50));
    }
    stays_up(&pop, Duration::from_secs(2));
    assert!(pop.agents[0].log().contains("all host names resolve again"));
}

#[test]
fn a_missing_or_denied_name_is_not_measured_and_reports_the_cause() {
    let [(a, first), _] = start_twin_origins(always_ok);
    let (dns, says) = Dns::switchable(Answer::NxDomain);
    let tell = |what: Answer| *says.lock().unwrap() = what;
    let pop = start_pop(1, &dns, &origins("shop.example", first.addr.port()));
    let agent = &pop.agents[0];
    let reason = |agent: &Agent, reason: &str| {
        why(agent)["reason"] == reason && (agent.count(Down), agent.count(Up)) == (0, 0)
    };
    agent.wait_for_status(TIMEOUT);
    wait("no such name", agent, |agent| {
        reason(agent, "name_not_found")
    });
    tell(Answer::Addresses(vec![a], 1));
    wait("it is there", agent, |agent| agent.count(Up) == 1);
    // If the name disappears, the verdict persists for `missing_after`.
    let removed = Instant::now();
    tell(Answer::NxDomain);
    wait("the verdict expires", agent, |agent| agent.count(Up) == 0);
    let kept_for = removed.elapsed();
    assert!(kept_for >= Duration::from_secs(2), "{kept_for:?}");
    // After that, the old address is not probed, because it may have been reassigned.
    wait("it is gone", agent, |agent| {
        why(agent)["because"]
            .as_str()
            .unwrap()
            .contains("has no address for shop.example")
    });
    assert_eq!(agent.count(Down), 0);
    tell(Answer::Addresses(vec![a], 1));
    wait("it is back", agent, |agent| {
        agent.count(Up) == 1 && why(agent)["resolved"]["address"] == a.to_string()
    });
    // The address policy applies after each resolution.
    for inside in [[169, 254, 169, 254], [0, 0, 0, 0], [224, 0, 0, 1]] {
        tell(Answer::Addresses(vec![inside.into()], 1));
        wait("it is refused", agent, |agent| {
            let why = why(agent);
            let at = format!("shop.example resolves to {}", Ipv4Addr::from(inside));
            why["resolved"]["address"].is_null() && why["because"].as_str().unwrap().contains(&at)
        });
        let asked = first.requests_within(Duration::from_millis(700));
        sleep(Duration::from_millis(700));
        assert!(asked <= 2 && first.requests_within(Duration::from_millis(600)) == 0);
        assert_eq!(agent.count(Down), 0);
    }
    // A denied address is skipped if the name also has an allowed one.
    tell(Answer::Addresses(
        vec![[127, 0, 0, 0].into(), a, [169, 254, 169, 254].into()],
        1,
    ));
    wait("the lowest one", agent, |agent| {
        why(agent)["resolved"]["addresses"][0] == "127.0.0.0"
    });
    let only_the_origin = format!("allow = [\"{a}/32\"]");
    agent.edit("allow = [\"127.0.0.0/8\"]", &only_the_origin);
    agent.cli(&["reload"]);
    wait("the other one", agent, |agent| {
        why(agent)["resolved"]["address"] == a.to_string()
    });
    agent.edit(&only_the_origin, "allow = []");
    agent.cli(&["reload"]);
    wait("a reload applies the new policy", agent, |agent| {
        why(agent)["reason"] == "denied"
    });
}

#[test]
fn a_reload_keeps_the_dns_cache() {
    let [(a, first), _] = start_twin_origins(always_ok);
    let (dns, says) = Dns::switchable(Answer::Addresses(vec![a], 300));
    let text = origins("shop.example", first.addr.port());
    let pop = start_pop(1, &dns, &text);
    pop.wait_for(Up, 1, TIMEOUT);
    *says.lock().unwrap() = Answer::Nothing;
    let agent = &pop.agents[0];
    let asked = dns.requests_within(TIMEOUT);
    let more = text.replace("\"shop\"", "\"also\"");
    agent.write_origins(&format!("{text}\n{more}"));
    agent.cli_ok(&["reload"]);
    pop.wait_for(Up, 2, TIMEOUT);
    assert_eq!(
        dns.requests_within(TIMEOUT),
        asked,
        "one question for one name"
    );
}

#[test]
fn each_address_is_probed_once_per_interval_and_combined_as_configured() {
    let [(a, first), (b, second)] = start_twin_origins(always_ok);
    // The third address has the same port, and fails later.
    let c = Ipv4Addr::from(u32::from(b) + 100);
    let (third, is_failing) = Origin::switchable((c, first.addr.port()), Reply::Status(503));
    let (dns, says) = Dns::switchable(Answer::Addresses(vec![c, a, b], 1));
    let origin = |counts: &str| {
        let one = origins("shop.example", first.addr.port());
        let one = one.replace("\"shop\"", &format!("\"{counts}\""));
        format!("{one}addresses = \"{counts}\"\n")
    };
    let pop = start_pop(3, &dns, &origin("all"));
    pop.wait_for(Up, 1, TIMEOUT);
    pop.wait_until_converged(["all"]);
    assert_probed_every(Duration::from_millis(500), 12, || {
        [&first, &second, &third]
            .map(|it| it.arrivals("/health"))
            .into()
    });

    let is_owner = |agent: &&Agent| agent.why("all")["probed_here"] == true;
    let owners: Vec<_> = pop.agents.iter().filter(is_owner).collect();
    assert_eq!(owners.len(), 1, "one check, one owner");
    let resolved = &owners[0].why("all")["resolved"];
    assert_eq!(resolved["counts"], "all");
    let probed = resolved["probed"].as_array().unwrap();
    assert_eq!(probed.len(), 3);
    assert!(
        probed.iter().all(|it| it["reason"] == "passed"),
        "{resolved}"
    );

    // If one address fails, `addresses = "all"` is Down and `addresses = "any"` stays Up.
    for agent in &pop.agents {
        agent.write_origins(&(origin("all") + &origin("any")));
        agent.cli(&["reload"]);
    }
    pop.wait_for(Up, 2, TIMEOUT);
    is_failing.store(true, Ordering::Relaxed);
    pop.wait_for(Down, 1, TIMEOUT);
    pop.wait_for(Up, 1, TIMEOUT);
    let all = pop.agents[0].why("all");
    assert_eq!(
        (&all["verdict"], &all["reason"]),
        (&"down".into(), &"bad_status".into())
    );
    assert_eq!(pop.agents[0].why("any")["verdict"], "up");
    let once = pop.agents[0].cli(&["check", "all"]);
    assert!(!once.status.success(), "{once:?}");
    pop.agents[0].cli_ok(&["check", "any"]);
    // The failed address is removed from the name.
    *says.lock().unwrap() = Answer::Addresses(vec![a, b], 1);
    pop.wait_for(Up, 2, TIMEOUT);
    pop.agents[0].wait("probes of only the other addresses", TIMEOUT, || {
        let [kept, removed] = [&first, &third].map(|it| it.requests_within(Duration::from_secs(1)));
        kept >= 2 && removed == 0
    });
    assert!(
        all["shared_with"].as_array().unwrap().is_empty(),
        "two checks"
    );
}

#[test]
fn the_srv_targets_of_the_best_priority_are_probed() {
    let [(a, first), (b, second)] = start_twin_origins(always_ok);
    let port = first.addr.port();
    let dns = Dns::new(move |name| match name {
        "_http._tcp.shop.example" => Answer::Service(vec![
            ([20, 0, port], "spare.shop.example".to_owned()),
            ([10, 5, port], "main.shop.example".to_owned()),
        ]),
        "main.shop.example" => Answer::Addresses(vec![b], 1),
        _ => Answer::Addresses(vec![a], 1),
    });
    let pop = start_pop(
        1,
        &dns,
        "[[origin]]\nname = \"shop\"\naddress = \"srv:_http._tcp.shop.example\"\n",
    );
    pop.wait_for(Up, 1, TIMEOUT);
    assert!(second.requests_within(TIMEOUT) > 0);
    assert_eq!(
        first.requests_within(TIMEOUT),
        0,
        "the spare one is not asked"
    );
    let why = why(&pop.agents[0]);
    assert_eq!(why["resolved"]["address"], format!("{b}:{port}"));
    let definition = why["definition"].as_str().unwrap();
    assert!(definition.contains("host shop.example"), "{definition}");
}

#[test]
fn valid_names_are_accepted_and_invalid_ones_are_rejected_with_a_hint() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let config = agent.config().display().to_string();
    let check = |address: &str| {
        agent.write_origins(&format!(
            "[[origin]]\nname = \"shop\"\naddress = \"{address}\"\nkind = \"https\"\n"
        ));
        let output = watchfire(&["config", "check", &config]);
        let text = [output.stdout, output.stderr].concat();
        (
            output.status.success(),
            String::from_utf8_lossy(&text).into_owned(),
        )
    };
    let (taken, text) = check("Shop.Example:443");
    assert!(
        taken && text.contains("the checks use 1 host name,"),
        "{text}"
    );
    assert!(text.contains("resolve at run time"), "{text}");
    let long = "a".repeat(64);
    for (address, what) in [
        (
            "shop.example",
            "is not an IP address or host name followed by a port",
        ),
        ("shop.example:", "does not end with a valid port number"),
        ("shop.example:0", "port 0"),
        (
            "shop.example:65536",
            "does not end with a valid port number",
        ),
        ("shop 1.example:443", "letters, digits"),
        ("shop.example..:443", "label of 0 bytes"),
        ("bücher.example:443", "Punycode"),
        ("1.2.3:443", "neither a valid IP address nor a host name"),
        (&format!("{long}.example:443"), "64 bytes"),
        (
            "::1:443",
            "is not an IP address or host name followed by a port",
        ),
        ("srv:shop.example:443", "must not include a port"),
    ] {
        let (taken, text) = check(address);
        assert!(
            !taken && text.contains(what) && text.contains("help: "),
            "{address}: {text}"
        );
        assert!(text.contains("origins.toml:3"), "{address}: {text}");
    }
}
