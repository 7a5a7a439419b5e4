//! Validates the TOML examples of the guide, and runs its commands against one agent.

use std::fs;
use std::path::Path;

use toml::{Table, Value};
use watchfire_testkit::in_sandbox;

use super::markdown::{blocks_in, in_repository};
use super::shell::{Outcome, Shell};

/// Gives the sandbox the example configuration, with the addresses and directories that it needs.
const SET_UP: &str = "\
for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done
ip link add eth0 type veth peer name peer0
ip address add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip link set peer0 up
mkdir origins.d
watchfire config example > agent.toml
watchfire key new pop.key
";

/// Creates the other addresses and files that the TOML examples name.
const EXAMPLE_FILES: &str = "\
ip address add 192.0.2.9/32 dev lo
mkdir /var/log/watchfire
mount -t tmpfs none /etc/nginx
echo 'upstream shop { server 192.0.2.10; }' > /etc/nginx/nginx.conf
umask 077
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=example \
  -keyout origins.d/probe.key -out origins.d/probe.pem
cp origins.d/probe.pem origins.d/internal-ca.pem
openssl rand -hex 32 > api.token
echo 'Authorization: Bearer example' > webhook.secret
";

/// Returns the pages of the guide.
fn pages() -> Vec<String> {
    let list = |part| {
        let files = fs::read_dir(in_repository(&format!("docs/{part}"))).unwrap();
        files.map(move |file| format!("docs/{part}/{}", file.unwrap().file_name().display()))
    };
    let parts = ["start", "origins", "proxies", "operations"];
    parts.into_iter().flat_map(list).collect()
}

/// Adds the keys of `fragment` to `base`, recursively.
fn merge(base: &mut Table, fragment: Table) {
    for (key, value) in fragment {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(keys)) => merge(section, keys),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

fn write_nats_credentials(file: &Path) {
    let seed = nkeys::KeyPair::new_user().seed().unwrap();
    let credentials = format!(
        "-----BEGIN NATS USER JWT-----\nexample\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    );
    fs::write(file, credentials).unwrap();
}

#[test]
fn every_toml_example_passes_config_check() {
    if !watchfire_testkit::has_nginx() {
        return;
    }
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let write = |file, text: &str| fs::write(home.path().join(file), text).unwrap();
        let mut shell = Shell::start("bash", home.path());
        shell.succeed(SET_UP);
        shell.succeed(EXAMPLE_FILES);
        write_nats_credentials(&home.path().join("pop.creds"));
        shell.succeed("chmod 600 pop.creds");
        let base: Table = shell.succeed("cat agent.toml").parse().unwrap();

        let pages = pages();
        let examples = pages.iter().flat_map(|page| blocks_in(page, "toml"));
        let (mut checked, mut failures) = (0, Vec::new());
        for example in examples {
            let location = &example.location;
            let keys = example.text.parse::<Table>();
            let keys = keys.unwrap_or_else(|error| panic!("{location}: {error}"));
            // An example is either a whole origins file or a part of agent.toml.
            let mut agent = base.clone();
            let defines = |key| keys.contains_key(key);
            if defines("origin") || defines("reference") || defines("check") {
                write("origins.d/example.toml", &example.text);
            } else {
                write("origins.d/example.toml", "");
                merge(&mut agent, keys);
            }
            write("agent.toml", &agent.to_string());
            let Outcome { status, output } = shell.run("watchfire config check agent.toml");
            if status != 0 {
                failures.push(format!("{location}:\n{output}"));
            }
            checked += 1;
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        assert!(checked > 30, "only {checked} examples in {pages:?}");
    });
}

#[test]
fn the_commands_for_origins_and_operating_are_accepted() {
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut shell = Shell::start("bash", home.path());
        shell.succeed(SET_UP);
        let origins = &blocks_in("docs/origins/origins.md", "toml")[0].text;
        fs::write(home.path().join("origins.d/shop.toml"), origins).unwrap();
        shell.succeed("watchfire config check agent.toml");
        shell.succeed("watchfire run --config agent.toml 2> agent.log &");
        shell.wait_for("watchfire why shop-1", "shop-1 is ");

        let blocks = ["docs/origins/origins.md", "docs/operations/operating.md"]
            .map(|page| blocks_in(page, "sh"));
        let mut commands = 0;
        for block in blocks.iter().flatten() {
            for line in block.text.lines() {
                let command = line.split(" #").next().unwrap().trim();
                // This command needs a TCP listener and a token. page.rs tests it.
                if command == "watchfire page" {
                    continue;
                }
                let endless = command.ends_with("watch");
                let limit = if endless { "timeout 1 " } else { "" };
                let Outcome { status, output } = shell.run(&format!("{limit}{command}"));
                // Status 1 is a negative answer, such as a failed probe. 124 is from `timeout`.
                let accepted = matches!(status, 0 | 1 | 124);
                let location = &block.location;
                assert!(accepted, "{location}: {command}: {status}\n{output}");
                commands += 1;
            }
        }
        assert!(commands > 30, "only {commands} commands");
    });
}
