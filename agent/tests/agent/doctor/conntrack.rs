//! A full conntrack table is this host's trouble. The kernel's limit applies to the whole machine,
//! so the test mounts its own counters over the kernel's and lets an origin hang.

use std::fs;
use std::process::Command;
use std::sync::atomic::Ordering;

use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{in_sandbox, run_ok};

use super::{TIMEOUT, doctor};
use crate::support::Pop;
use crate::support::origin::{Origin, Reply};

const COUNTERS: &str = "/proc/sys/net/netfilter";

fn set_count(count: u32) {
    fs::write(format!("{COUNTERS}/new"), format!("{count}\n")).unwrap();
    let path = format!("{COUNTERS}/nf_conntrack_count");
    fs::rename(format!("{COUNTERS}/new"), path).unwrap();
}

#[test]
fn timeouts_are_not_measured_while_the_table_is_full() {
    in_sandbox(|| {
        run_ok(Command::new("mount").args(["-t", "tmpfs", "none", COUNTERS]));
        fs::write(format!("{COUNTERS}/nf_conntrack_max"), "1000\n").unwrap();
        set_count(10);
        let (origin, hangs) = Origin::switchable("127.0.0.1:0", Reply::Hang);
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        agent.write_origins(&format!(
            "[[origin]]\nname = \"a\"\naddress = \"{}\"\ninterval = \"300ms\"\n\
             timeout = \"300ms\"\nfall = 2\n",
            origin.addr
        ));
        agent.start();
        agent.wait("Up", TIMEOUT, || agent.count(Up) == 1);
        assert_eq!(doctor(agent, &[]), (Some(0), Vec::new()));

        set_count(1_000);
        hangs.store(true, Ordering::Relaxed);
        agent.wait("more timeouts than `fall`", TIMEOUT, || {
            assert_eq!(agent.count(Down), 0, "{}", agent.log());
            let probes = agent.text(&["why", "a", "--json"]);
            probes.matches("out_of_buffers").count() > 2
        });
        let (code, wrong) = doctor(agent, &[]);
        assert_eq!((code, wrong[0].0.as_str()), (Some(1), "conntrack"));
        assert!(wrong[0].1.contains("1000 of 1000"), "{wrong:?}");
        agent.wait("the status", TIMEOUT, || {
            let status = agent.text(&["status"]);
            status.contains("raise net.netfilter.nf_conntrack_max")
        });
        let log = agent.log();
        let lines = log.matches("the conntrack table is full (1000 of 1000");
        assert_eq!(lines.count(), 1, "{log}");

        set_count(10);
        agent.wait("Down", TIMEOUT, || agent.count(Down) == 1);
    });
}
