//! A chain that is in the cache of verified chains still fails whenever verification would fail.
//! The origin is nginx, and each test covers both TLS libraries.

use std::time::{Duration, Instant};

use crate::common::nginx::Nginx;
use crate::common::openssl::{create_authorities, file, https};
use crate::common::{Bench, trusting};
use tempfile::TempDir;
use watchfire_probe::{Backend, Outcome, TrustedRoots};
use watchfire_probe_core::keys::KeyValue;
use watchfire_wire::Reason;

/// rustls handles the first server. Only OpenSSL can complete a handshake with the others.
const SERVERS: [&str; 3] = [
    "ssl_protocols TLSv1.3;",
    "ssl_protocols TLSv1.2; ssl_ciphers ECDHE-RSA-AES128-SHA;",
    "ssl_protocols TLSv1.3; ssl_ecdh_curve secp521r1;",
];

/// A prober that trusts the CA `one` and has verified the chain of each server.
struct Warm {
    bench: Bench,
    nginx: Nginx,
    dir: TempDir,
}

impl Warm {
    fn start() -> Option<Self> {
        let dir = create_authorities(&["one", "two"]);
        let mut warm = Self {
            nginx: Nginx::start(dir.path(), &SERVERS)?,
            bench: Bench::new(trusting(Backend::Epoll, &dir.path().join("one-ca.pem"))),
            dir,
        };
        for _ in 0..2 {
            assert_eq!(warm.probe("origin.test", &[]), [Outcome::Pass; 3]);
        }
        Some(warm)
    }

    /// Probes each server once, with a full handshake.
    fn probe(&mut self, name: &str, keys: &[(&'static str, KeyValue)]) -> [Outcome; 3] {
        [0, 1, 2].map(|server| {
            let mut check = https(self.nginx.addrs[server], keys.to_vec());
            name.clone_into(&mut check.tls.as_mut().unwrap().server_name);
            self.bench.ask(&check).0
        })
    }

    /// Sets the prober's clock, and waits until all probes have the `expected` outcome.
    fn expect_after_days(&mut self, days: i64, expected: Outcome) {
        self.bench.prober.set_clock_offset(-days * 86_400);
        // A probe thread reads the clock only periodically.
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let outcomes = self.probe("origin.test", &[]);
            if outcomes == [expected; 3] {
                return;
            }
            assert!(Instant::now() < deadline, "day {days}: {outcomes:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
fn a_cached_chain_fails_for_another_name_or_trust_store() {
    let Some(mut warm) = Warm::start() else {
        return;
    };
    let any_name = [("verify_name", KeyValue::Flag(false))];
    assert_eq!(warm.probe("other.test", &any_name), [Outcome::Pass; 3]);
    let wrong_name = [Outcome::Fail(Reason::TlsName); 3];
    assert_eq!(warm.probe("other.test", &[]), wrong_name);

    let unknown_issuer = [Outcome::Fail(Reason::TlsUnknownIssuer); 3];
    let other_ca = [("ca_file", file(warm.dir.path(), "two-ca.pem"))];
    assert_eq!(warm.probe("origin.test", &other_ca), unknown_issuer);
    assert_eq!(warm.probe("origin.test", &[]), [Outcome::Pass; 3]);

    let file = warm.dir.path().join("two-ca.pem");
    let other_roots = TrustedRoots::read(&trusting(Backend::Epoll, &file)).unwrap();
    warm.bench.prober.set_trusted_roots(&other_roots);
    assert_eq!(warm.probe("origin.test", &[]), unknown_issuer);
}

#[test]
fn a_cached_chain_fails_after_its_expiry_and_before_its_start() {
    let Some(mut warm) = Warm::start() else {
        return;
    };
    warm.expect_after_days(10, Outcome::Fail(Reason::TlsExpired));
    warm.expect_after_days(-1, Outcome::Fail(Reason::TlsNotYetValid));
    warm.expect_after_days(1, Outcome::Pass);
}
