//! Servers with one identical `agent.toml`, each in its own network, UTS and mount namespaces.

use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Child, Command, Output};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use watchfire_testkit::in_sandbox;

use crate::support::WATCHFIRE;
use crate::support::dns::{Answer, Dns};

const AGENT_TOML: &str = "\
[gossip]
join = [\"watchfire.pop1.example.net\"]
key_file = \"pop.key\"
interface = \"eth0\"
";

const TIMEOUT: Duration = Duration::from_secs(120);

/// Creates a private `/etc`, and a bridge that has the address of the name server.
const SET_UP: &str = "\
mkdir /dev/shm/etc; mount --rbind /etc /dev/shm/etc; mount -t tmpfs none /etc
ln -s /dev/shm/etc/* /etc/; rm -f /etc/resolv.conf /etc/hosts /etc/group /etc/watchfire
echo 'nameserver 192.0.2.53' > /etc/resolv.conf
mkdir -p /etc/watchfire/origins.d; \"$WATCHFIRE\" key new /etc/watchfire/pop.key
ip link add switch up type bridge; ip address add 192.0.2.53/24 dev switch
";

fn sh(mut command: Command, script: &str) -> Output {
    let script = format!("PATH=$PATH:/usr/sbin:/sbin\n{script}");
    let command = command.args(["-ec", &script]).env("WATCHFIRE", WATCHFIRE);
    command.output().unwrap()
}

fn succeed(command: Command, script: &str) {
    let output = sh(command, script);
    assert!(output.status.success(), "{script}: {output:?}");
}

fn wait_until(mut attempt: impl FnMut() -> Result<(), String>) {
    let started = Instant::now();
    while let Err(error) = attempt() {
        assert!(started.elapsed() < TIMEOUT, "{error}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// Sets up the sandbox with `agent_toml`, and serves `dns` on port 53 of the bridge.
fn set_up(agent_toml: &str, dns: &Dns) {
    succeed(Command::new("sh"), SET_UP);
    fs::write("/etc/watchfire/agent.toml", agent_toml).unwrap();
    let (outer, server) = (UdpSocket::bind("192.0.2.53:53").unwrap(), dns.addr);
    thread::spawn(move || {
        let inner = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut buffer = [0; 1_500];
        while let Ok((length, client)) = outer.recv_from(&mut buffer) {
            inner.send_to(&buffer[..length], server).unwrap();
            let length = inner.recv(&mut buffer).unwrap();
            let _ = outer.send_to(&buffer[..length], client);
        }
    });
}

fn addresses(last_bytes: impl IntoIterator<Item = u8>) -> Answer {
    let ips = last_bytes
        .into_iter()
        .map(|it| Ipv4Addr::new(192, 0, 2, it));
    Answer::Addresses(ips.collect(), 60)
}

/// A simulated server. The sandbox ends its processes.
struct Server {
    name: String,
    /// The process that holds the namespaces.
    holder: Child,
    last_byte: u8,
    agent: Option<Child>,
}

impl Server {
    fn new(number: u8) -> Self {
        let name = format!("edge-{number}.pop1");
        let script = format!(
            "hostname {name}; mount -t tmpfs none /run; mount -t tmpfs none /var/lib
             touch /dev/shm/{name}.ready; exec sleep 1000"
        );
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--uts", "--mount", "sh", "-ec", &script]);
        let holder = unshare.spawn().unwrap();
        let ready = format!("/dev/shm/{name}.ready");
        wait_until(|| fs::metadata(&ready).map(drop).map_err(|it| it.to_string()));
        let pid = holder.id();
        let link =
            format!("ip link add p{number} up master switch type veth peer eth0 netns {pid}");
        succeed(Command::new("sh"), &link);
        let mut server = Self {
            name,
            holder,
            last_byte: 0,
            agent: None,
        };
        server.run("ip link set lo up; ip link set eth0 up");
        server.renumber(number);
        server
    }

    fn shell(&self) -> Command {
        let mut command = Command::new("nsenter");
        let pid = self.holder.id().to_string();
        command.args(["--target", &pid, "--net", "--uts", "--mount", "sh"]);
        command
    }

    fn run(&self, script: &str) {
        succeed(self.shell(), script);
    }

    /// Returns the standard output and standard error of a subcommand, and whether it succeeded.
    fn watchfire(&self, arguments: &str) -> (String, bool) {
        let output = sh(self.shell(), &format!("\"$WATCHFIRE\" {arguments} 2>&1"));
        let text = String::from_utf8(output.stdout).unwrap();
        (text, output.status.success())
    }

    fn renumber(&mut self, last_byte: u8) {
        self.last_byte = last_byte;
        self.run(&format!(
            "ip -4 address flush dev eth0; ip address add 192.0.2.{last_byte}/24 dev eth0"
        ));
    }

    fn start(&mut self, search_domain: &str) {
        let log = File::create(format!("/dev/shm/{}.log", self.name)).unwrap();
        let mut command = self.shell();
        command.args(["-c", "exec \"$0\" run", WATCHFIRE]);
        command.env("LOCALDOMAIN", search_domain).stderr(log);
        self.agent = Some(command.spawn().unwrap());
    }

    fn log(&self) -> String {
        fs::read_to_string(format!("/dev/shm/{}.log", self.name)).unwrap()
    }

    /// Returns the name and address of each member that this server considers alive.
    fn live_members(&self) -> Vec<String> {
        let status: Value =
            serde_json::from_str(&self.watchfire("status --json").0).unwrap_or_default();
        let members = status["members"].as_array().into_iter().flatten();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        members
            .filter(|member| member["state"] == "alive")
            .map(|member| format!("{} {}", text(&member["name"]), text(&member["addr"])))
            .collect()
    }
}

/// Waits until `servers` form one POP that has no other member.
fn wait_for_pop(servers: &[Server]) {
    let describe = |it: &Server| format!("{} 192.0.2.{}:7946", it.name, it.last_byte);
    let expected: Vec<_> = servers.iter().map(describe).collect();
    for server in servers {
        wait_until(|| match server.live_members() {
            members if members == expected => Ok(()),
            members => Err(format!("{}: {members:?}\n{}", server.name, server.log())),
        });
    }
}

#[test]
fn five_servers_with_one_file_form_a_pop_again_after_all_addresses_change() {
    in_sandbox(|| {
        let (dns, answer) = Dns::switchable(addresses(1..=5));
        set_up(AGENT_TOML, &dns);
        let origin = "[[origin]]\nname = \"shop\"\naddress = \"192.0.2.53:80\"\nkind = \"tcp\"\n";
        fs::write("/etc/watchfire/origins.d/shop.toml", origin).unwrap();
        let _origin = std::net::TcpListener::bind("192.0.2.53:80").unwrap();
        let mut servers: Vec<_> = (1..=5).map(Server::new).collect();
        for server in &mut servers {
            server.start("");
        }
        wait_for_pop(&servers);

        // The name changes last, so each agent is alone until it resolves the name again.
        for server in &mut servers {
            server.renumber(server.last_byte + 100);
        }
        for server in servers.chunks(1) {
            wait_for_pop(server);
        }
        *answer.lock().unwrap() = addresses(101..=105);
        wait_for_pop(&servers);
        for server in &mut servers {
            let exit = server.agent.as_mut().unwrap().try_wait().unwrap();
            assert_eq!(exit, None, "{}", server.log());
            wait_until(|| match server.watchfire("table get shop") {
                (text, true) if text.starts_with("shop  up") => Ok(()),
                (text, _) => Err(text),
            });
        }
    });
}

#[test]
fn a_missing_name_is_a_warning_and_separately_formed_halves_merge() {
    in_sandbox(|| {
        let zones = Arc::new(Mutex::new([Answer::NxDomain, Answer::NxDomain]));
        let served = Arc::clone(&zones);
        let dns = Dns::new(move |name| match name.trim_end_matches('.') {
            "watchfire.a.example" => served.lock().unwrap()[0].clone(),
            "watchfire.b.example" => served.lock().unwrap()[1].clone(),
            _ => Answer::NxDomain,
        });
        set_up(
            "[gossip]\njoin = [\"watchfire:7946\"]\nkey_file = \"pop.key\"\n",
            &dns,
        );
        let mut servers: Vec<_> = (1..=4).map(Server::new).collect();
        for (server, zone) in servers.iter_mut().zip(["a", "a", "b", "b"]) {
            server.start(&format!("{zone}.example"));
        }
        wait_for_pop(&servers[..1]);
        let failure = "failed to resolve watchfire in gossip.join: no such host";
        let (findings, is_healthy) = servers[0].watchfire("doctor");
        assert!(findings.contains(failure) && !is_healthy, "{findings}");
        wait_until(|| {
            let names = dns.queried_names();
            let lookups = names.iter().filter(|it| it.starts_with("watchfire.b"));
            (lookups.count() >= 6).then_some(()).ok_or(names.join(" "))
        });

        *zones.lock().unwrap() = [addresses([1, 2]), addresses([3, 4])];
        wait_for_pop(&servers[..2]);
        wait_for_pop(&servers[2..]);
        // The hosts file has priority over DNS. Nothing answers at the first two addresses.
        let hosts = "192.0.2.91 watchfire\n192.0.2.92 watchfire\n192.0.2.4 watchfire\n";
        fs::write("/etc/hosts", hosts).unwrap();
        wait_for_pop(&servers);
        for server in &servers {
            assert_eq!(server.log().matches(failure).count(), 1, "{}", server.log());
        }
    });
}

#[test]
fn servers_with_a_routed_ipv4_address_select_the_ip_version_of_the_pop() {
    in_sandbox(|| {
        let (dns, answer) = Dns::switchable(Answer::NxDomain);
        set_up(AGENT_TOML, &dns);
        let mut servers: Vec<_> = (1..=3).map(Server::new).collect();
        for server in &servers {
            let n = server.last_byte;
            server.run(&format!(
                "ip -4 address flush dev eth0; ip address add 192.0.2.{n}/32 dev eth0
                 ip route add default dev eth0; ip address add 2001:db8::{n}/64 dev eth0 nodad"
            ));
        }
        let assert_selects = |server: &Server, address: &str| {
            let (summary, _) = server.watchfire("config check /etc/watchfire/agent.toml");
            assert!(
                summary.contains(&format!("gossip on {address}")),
                "{summary}"
            );
        };
        // Without other information, the /32 could be a virtual address.
        assert_selects(&servers[0], "[2001:db8::1]");
        servers[0].start("");
        wait_until(|| match servers[0].live_members() {
            members if members == ["edge-1.pop1 [2001:db8::1]:7946"] => Ok(()),
            members => Err(format!("{members:?}")),
        });

        // The running agent changes its version, and the others start with the right one.
        *answer.lock().unwrap() = addresses(1..=3);
        assert_selects(&servers[1], "192.0.2.2");
        servers[1..].iter_mut().for_each(|server| server.start(""));
        wait_for_pop(&servers);
        let (reply, is_accepted) = servers[1].watchfire("reload");
        assert!(is_accepted && !reply.contains("restart"), "{reply}");

        // If the name has both versions, the persisted peers decide.
        wait_until(|| {
            match sh(
                servers[1].shell(),
                "grep 192.0.2 /var/lib/watchfire/*.peers",
            ) {
                output if output.status.success() => Ok(()),
                output => Err(format!("{output:?}")),
            }
        });
        let name = "watchfire.pop1.example.net";
        fs::write(
            "/etc/hosts",
            format!("192.0.2.1 {name}\n2001:db8::1 {name}\n"),
        )
        .unwrap();
        assert_selects(&servers[1], "192.0.2.2");
    });
}

#[test]
fn an_ambiguous_host_gets_a_list_of_candidates_and_a_running_agent_keeps_its_address() {
    in_sandbox(|| {
        let without_interface = AGENT_TOML.replace("interface = \"eth0\"\n", "");
        set_up(&without_interface, &Dns::switchable(addresses([1])).0);
        let mut server = Server::new(1);
        server.run(
            "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
             ip address add 203.0.113.80/32 dev lo; ip address add 203.0.113.81/32 dev eth0",
        );
        server.start("");
        wait_for_pop(std::slice::from_ref(&server));

        server.run(
            "ip link add eth1 up type bridge; ip address add 198.51.100.1/24 dev eth1
             hostname localhost",
        );
        let (reply, is_accepted) = server.watchfire("reload --config /etc/watchfire/agent.toml");
        assert!(is_accepted && !reply.contains("restart"), "{reply}");
        assert_eq!(server.live_members(), ["edge-1.pop1 192.0.2.1:7946"]);
        for subcommand in ["config check /etc/watchfire/agent.toml", "run"] {
            let (error, is_valid) = server.watchfire(subcommand);
            for part in [
                "2 candidates: 192.0.2.1/24 on eth0, 198.51.100.1/24 on eth1",
                "\n    interface = \"eth1\"",
                "\"localhost\" is not unique",
            ] {
                assert!(!is_valid && error.contains(part), "{error}");
            }
        }

        server.run("hostname edge-1.pop1");
        for interface in ["eth1", "198.51.100.0/24"] {
            let text = AGENT_TOML.replace("eth0", interface);
            fs::write("/etc/watchfire/agent.toml", text).unwrap();
            let (summary, _) = server.watchfire("config check /etc/watchfire/agent.toml");
            assert!(summary.contains("gossip on 198.51.100.1:7946"), "{summary}");
        }
        let (reply, _) = server.watchfire("reload");
        assert!(reply.contains("to apply: gossip.interface"), "{reply}");
    });
}

#[test]
fn omitted_keys_of_a_file_for_the_first_release_keep_their_meaning() {
    in_sandbox(|| {
        set_up("", &Dns::switchable(Answer::NxDomain).0);
        fs::write("/etc/group", "watchfire-readers:x:0:\n").unwrap();
        let load = |text: &str| {
            let file = std::path::Path::new("/etc/watchfire/agent.toml");
            fs::write(file, text).unwrap();
            watchfire_config::AgentConfig::load(file)
        };
        let remote = "[origins.remote]\nurl = \"http://192.0.2.53/\"\n";
        let explicit = "[node]\nname = \"a\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n[table]\n";
        let old = load(&format!("{explicit}{remote}")).unwrap();
        assert_eq!((old.table.group, old.gossip.key_file), (None, None));
        assert_eq!(old.origins, [""; 0]);

        let new = load(&format!("{AGENT_TOML}[table]\n{remote}")).unwrap();
        assert_eq!(new.table.group.as_deref(), Some("watchfire-readers"));
        assert_eq!(new.origins, ["origins.d/*.toml"]);
        let error = load("[gossip]\n").unwrap_err().to_string();
        assert!(error.contains("needs a key"), "{error}");
    });
}
