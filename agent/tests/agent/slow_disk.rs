//! A state directory whose syncs do not return.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use watchfire_table::TableVerdict::Up;
use watchfire_testkit::run_ok;

use crate::support::{Agent, Pop, farm_origins, free_addresses, scrape, start_farm};

const TIMEOUT: Duration = Duration::from_secs(60);

const LIBRARY: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static void block(void) { while (access(getenv("DISK_HANGS"), F_OK) == 0) usleep(20000); }
int fsync(int fd) { block(); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { block(); return syscall(SYS_fdatasync, fd); }
"#;

/// Makes every sync of `agent` block from its next start, until the returned file is removed.
pub(crate) fn hang_syncs(agent: &mut Agent) -> PathBuf {
    let [source, library, switch] = ["hang.c", "hang.so", "hangs"].map(|it| agent.home.join(it));
    fs::write(&source, LIBRARY).unwrap();
    let mut cc = Command::new("cc");
    run_ok(
        cc.args(["-shared", "-fPIC", "-o"])
            .args([&library, &source]),
    );
    fs::write(&switch, "").unwrap();
    for (key, path) in [("LD_PRELOAD", &library), ("DISK_HANGS", &switch)] {
        agent.env.push((key.into(), path.display().to_string()));
    }
    switch
}

#[test]
fn a_hung_disk_blocks_no_listener_no_reload_and_no_shutdown() {
    let (farm, mut pop) = (start_farm(4), Pop::new(1));
    let agent = &mut pop.agents[0];
    let (metrics, agent_check) = (agent.serve_metrics(""), free_addresses(1)[0]);
    let sections = format!(
        "[agent_check]\nlisten = \"{agent_check}\"\n\
         [[origins.follow]]\nkind = 'haproxy'\nfiles = ['haproxy.cfg']\n[origins]"
    );
    agent.edit("[origins]", &sections);
    let followed = agent.home.join("haproxy.cfg");
    let follow = |name| {
        let backend = format!("backend shop\n server {name} {} check\n", farm.address(2));
        fs::write(&followed, backend).unwrap();
    };
    follow("old");
    agent.write_origins(&farm_origins(&farm, 1, "o", ""));
    hang_syncs(agent);
    agent.start();
    agent.wait("the verdicts", TIMEOUT, || agent.count(Up) == 2);

    let drained = agent.cli(&["origin", "drain", "o0"]);
    let warning = String::from_utf8_lossy(&drained.stderr);
    assert!(
        drained.status.success() && warning.contains("timed out"),
        "{drained:?}"
    );
    let (mut stream, mut reply) = (TcpStream::connect(agent_check).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"o0\n").unwrap();
    stream.read_to_string(&mut reply).unwrap();
    assert!(reply.contains("0%"), "{reply}");

    follow("new");
    agent.write_origins(&farm_origins(&farm, 2, "o", ""));
    agent.reload();
    agent.cli_ok(&["origin", "add", "added", &farm.address(3).to_string()]);
    agent.wait("the new origins", TIMEOUT, || {
        agent
            .verdicts()
            .keys()
            .eq(["added", "o0", "o1", "shop/new"])
    });

    assert!(scrape(metrics, "text/plain").contains("\nwatchfire_state_directory_slow 1\n"));
    let text = "the state directory is slow: a write of ";
    for command in ["status", "doctor"] {
        let output = agent.text(&[command]);
        assert!(
            output.contains(text) && output.contains("has not finished"),
            "{output}"
        );
    }
    agent.wait_for_log(text, TIMEOUT);
    agent.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(agent.wait_for_exit(TIMEOUT).unwrap().success());
    assert!(
        agent.log().contains("stopping before all files"),
        "{}",
        agent.log()
    );
}

#[test]
fn the_queued_writes_finish_and_the_report_ends_when_the_disk_recovers() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let switch = hang_syncs(agent);
    agent.start();
    agent.cli_ok(&["origin", "drain", "shop"]);
    agent.wait_for_log("the state directory is slow", TIMEOUT);
    fs::remove_file(switch).unwrap();
    agent.wait_for_log("are fast again", TIMEOUT);
    assert!(agent.status()["local"]["slow_write"].is_null());
    agent.kill();
    agent.start();
    assert!(agent.cli_ok(&["origin", "list"]).contains("shop"));
}
