use std::path::Path;
use std::time::Instant;

use watchfire_config::Source;

use super::holdings::Holdings;
use super::pools::Settings;
use super::*;
use crate::limits::{BUCKET_REQUEST_TIMEOUT, DECLARATION_LINGER, PROMPT_POOL_CHANGES};

const RIGHTS: Rights = Rights {
    user: 33,
    may_declare: true,
    may_announce: false,
};

struct Receiver {
    holdings: Holdings,
    pools: Pools,
    settings: Settings,
    now: Instant,
}

/// Returns the record `hash` of the pool `name`, whose only server has `port`.
fn pool(hash: u32, name: &str, port: u32, keys: &str) -> String {
    format!("pool\t{hash:x}\tn{name}\tt{name}\tc1{keys}\ts192.0.2.1:{port}\n")
}

impl Receiver {
    fn new(workers: &[Rights]) -> Self {
        let text = "node.name = 'a'\ngossip.bind = '127.0.0.1:7946'\n".to_owned();
        let agent = AgentConfig::from_source(&Source::from_text(Path::new("a.toml"), text));
        let mut holdings = Holdings::default();
        for (id, rights) in workers.iter().enumerate() {
            holdings.add_worker(id, *rights);
        }
        Self {
            holdings,
            pools: Pools::default(),
            settings: Settings::new(&agent.unwrap()),
            now: Instant::now(),
        }
    }

    fn send(&mut self, worker: usize, message: &str) {
        assert!(
            self.holdings
                .apply(worker, message, &mut self.pools, self.now)
                .is_some()
        );
    }

    /// Returns the evaluated pools with the ports of their servers, and the replies to the workers.
    fn run(&mut self) -> (Vec<String>, Vec<(usize, String)>) {
        self.holdings.adopt_awaited(&mut self.pools, self.now);
        self.pools.advance(self.now);
        let batch = self.pools.evaluate_next(&mut self.settings, self.now);
        let pools = batch.pools.iter().map(|pool| {
            let ports = pool.servers.iter().map(|server| server.address.port());
            format!("{} {:?}", pool.name, Vec::from_iter(ports))
        });
        let replies = self
            .holdings
            .take_replies(&mut self.pools, self.now, |_| true);
        (pools.collect(), replies)
    }
}

#[test]
fn equal_buckets_are_requested_from_one_worker_at_a_time() {
    let mut receiver = Receiver::new(&[RIGHTS; 3]);
    (0..3).for_each(|worker| receiver.send(worker, "bucket\t7\ta 0\n"));
    assert_eq!(receiver.run().1, [(0, "send\t7\t\n".to_owned())]);
    assert_eq!(receiver.run().1, []);
    receiver.now += BUCKET_REQUEST_TIMEOUT;
    assert_eq!(receiver.run().1, [(1, "send\t7\t\n".to_owned())]);
    receiver.send(1, &format!("bucket\t7\ta 2\n{}", pool(1, "shop", 80, "")));
    assert_eq!(receiver.run(), (vec!["shop [80]".to_owned()], vec![]));

    // The pool has both versions until the last worker has changed it.
    let change = format!("bucket\t7\tb 1\ndrop\t1\t\n{}", pool(2, "shop", 81, ""));
    for (worker, evaluated) in [(0, &["shop [80, 81]"][..]), (1, &[]), (2, &["shop [81]"])] {
        receiver.send(worker, &change);
        assert_eq!(receiver.run().0, evaluated);
    }
    for worker in 0..3 {
        (receiver.holdings).remove_worker(worker, &mut receiver.pools, receiver.now);
    }
    assert!(receiver.run().0.is_empty());
    receiver.now += DECLARATION_LINGER;
    assert_eq!(receiver.run().0, ["shop []"]);
    assert_eq!(receiver.pools.summarize(), None);
}

#[test]
fn a_user_gets_neither_the_check_nor_the_problem_of_another() {
    let announcer = Rights {
        user: 35,
        may_declare: false,
        may_announce: true,
    };
    let mut receiver = Receiver::new(&[RIGHTS, Rights { user: 34, ..RIGHTS }, announcer]);
    let bucket = watchfire_table::link::pools::bucket_of("shop");
    let whole = |digest, record: String| format!("bucket\t{bucket}\t{digest} 2\n{record}");
    receiver.send(
        0,
        &whole("a", pool(1, "shop", 80, "\tkheaders.Key\tvsecret")),
    );
    receiver.run();
    receiver.send(1, &whole("a", pool(1, "shop", 81, "\tkfall\tvoften")));
    receiver.send(2, &whole("b", pool(2, "shop", 82, "")));
    let (evaluated, replies) = receiver.run();
    assert_eq!(evaluated, ["shop [80]"]);
    std::assert_matches!(&replies[..], [(1, reply)] if reply.starts_with("refused\t1\tfall"));
}

#[test]
fn a_pool_that_rarely_changes_overtakes_those_that_always_do() {
    let mut receiver = Receiver::new(&[RIGHTS]);
    for version in 1..=PROMPT_POOL_CHANGES + 1 {
        while receiver.pools.has_work() {
            receiver.run();
        }
        let pools =
            (0..500).map(|it| pool(1_000 * version + it, &format!("busy{it}"), version, ""));
        receiver.send(
            0,
            &format!("bucket\t1\t{version} 2\n{}", String::from_iter(pools)),
        );
    }
    receiver.send(0, &format!("bucket\t2\tf 2\n{}", pool(1, "calm", 80, "")));
    assert_eq!(receiver.run().0[0], "calm [80]");
}

#[test]
fn a_malformed_message_is_rejected() {
    for message in [
        "pool\t1\tnshop\n",
        "bucket\t256\ta 2\n",
        "bucket\t1\ta 3\n",
        "bucket\t1\ta 2\npool\t1\tnshop\tsshop.example:80\n",
        "bucket\t1\ta 2\npool\t1\tnshop\tc1\tkca_file\tr5\n",
    ] {
        let Receiver {
            mut holdings,
            mut pools,
            now,
            ..
        } = Receiver::new(&[RIGHTS]);
        assert_eq!(
            holdings.apply(0, message, &mut pools, now),
            None,
            "{message}"
        );
    }
}
