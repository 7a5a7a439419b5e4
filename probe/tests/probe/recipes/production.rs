//! Recipes against servers that require authentication and, where they can, TLS. Each recipe
//! must pass, and must log no more lines than the vendor's client does for a ping.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use watchfire_probe::{CheckDraft, Outcome};
use watchfire_probe_core::Egress;
use watchfire_probe_core::keys::KeyValue;
use watchfire_wire::Reason;

use crate::common::openssl::text;
use crate::common::servers::{self, Server};
use crate::common::{Bench, backends, check_of, options};

/// Probes on each backend. MySQL is started with a lower `max_connect_errors`.
const PROBES: usize = 4;

/// Creates the server's certificate.
const CERTIFICATE: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                           -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 \
                           -keyout HOME/key -out HOME/cert 2>/dev/null";

fn client(server: &Server, line: &str) -> Output {
    let shell = Command::new("sh")
        .args(["-c", &server.expand(line)])
        .output();
    shell.expect("a shell")
}

fn wait_until(message: &str, server: &Server, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "{message}\n{}", server.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Runs `action` and returns the lines that the server logs until its log stops growing.
fn logged_by(server: &Server, action: impl FnOnce()) -> Vec<String> {
    let settled = || loop {
        let log = server.log();
        std::thread::sleep(Duration::from_millis(250));
        if log == server.log() {
            break log;
        }
    };
    let before = settled().len();
    action();
    settled()[before..].lines().map(str::to_owned).collect()
}

fn recipe(kind: &str, name: &str, server: &Server) -> CheckDraft {
    check_of(kind, server.addr, vec![("recipe", text(name))])
}

fn assert_outcome(check: &CheckDraft, expected: Outcome) {
    for backend in backends() {
        let mut bench = Bench::new(options(backend));
        for _ in 0..PROBES {
            assert_eq!(bench.ask(check).0, expected, "{backend}: {check}");
        }
    }
}

/// Asserts that `check` passes and logs no more than `ping`, whose output contains `answer`.
fn assert_quiet(server: &Server, check: &CheckDraft, ping: &str, answer: &str) {
    let answers = || {
        let output = client(server, &format!("{ping} 2>&1"));
        String::from_utf8_lossy(&output.stdout).contains(answer)
    };
    wait_until(ping, server, answers);
    let pings = PROBES * backends().len();
    let theirs = logged_by(server, || (0..pings).for_each(|_| assert!(answers())));
    let ours = logged_by(server, || assert_outcome(check, Outcome::Pass));
    eprintln!("{check}: {} lines; {ping}: {}", ours.len(), theirs.len());
    assert!(ours.len() <= theirs.len(), "{ours:#?}\n{theirs:#?}");
}

#[test]
fn postgresql_with_only_hostssl() {
    let prepare = format!(
        "{CERTIFICATE} && chown postgres HOME/key && \
         echo 'hostssl all all all scram-sha-256' > HOME/data/pg_hba.conf"
    );
    let options = "-c ssl=on -c ssl_cert_file=HOME/cert -c ssl_key_file=HOME/key";
    let Some(server) = servers::postgresql_after(&prepare, options) else {
        return;
    };
    let ping = "pg_isready -h 127.0.0.1 -p PORT -U postgres";
    for name in ["postgresql", "postgresql-login"] {
        let check = recipe("send-expect", name, &server);
        assert_quiet(&server, &check, ping, "accepting connections");
    }
}

#[test]
fn redis_with_tls_and_a_password() {
    let line = format!(
        "{CERTIFICATE} && exec PROGRAM --port 0 --tls-port PORT --dir HOME --save '' \
         --tls-cert-file HOME/cert --tls-key-file HOME/key --tls-auth-clients no \
         --requirepass test-password"
    );
    let Some(server) = servers::start("/usr/bin/redis-server", &line) else {
        return;
    };
    let check = recipe("send-expect-tls", "redis", &server);
    let ping = "redis-cli --tls --cacert HOME/cert -p PORT --pass test-password ping";
    assert_quiet(&server, &check, ping, "PONG");
}

#[test]
fn redis_without_its_master_fails() {
    let line = "exec PROGRAM --port PORT --dir HOME --save '' --replicaof 127.0.0.1 9 \
                --replica-serve-stale-data no";
    let Some(server) = servers::start("/usr/bin/redis-server", line) else {
        return;
    };
    let mut check = recipe("send-expect", "redis", &server);
    check.timeout = Duration::from_millis(500);
    for backend in backends() {
        let (outcome, _) = Bench::new(options(backend)).ask(&check);
        assert_eq!(outcome, Outcome::Fail(Reason::BadContent), "{backend}");
    }
}

#[test]
fn memcached_with_tls_and_a_password() {
    let line = format!(
        "{CERTIFICATE} && echo user:test-password > HOME/users && chmod a+r HOME/* && \
         exec PROGRAM -u nobody -l 127.0.0.1 -p PORT -Y HOME/users \
         -Z -o ssl_chain_cert=HOME/cert,ssl_key=HOME/key"
    );
    let Some(server) = servers::start("/usr/bin/memcached", &line) else {
        return;
    };
    // Memcached ships no client that can ping over TLS.
    let check = recipe("send-expect-tls", "memcached", &server);
    let lines = logged_by(&server, || assert_outcome(&check, Outcome::Pass));
    assert_eq!(lines, [""; 0]);
}

#[test]
fn ldap_with_tls_and_without_anonymous_binds() {
    let line = format!(
        "{CERTIFICATE} && printf 'include /etc/ldap/schema/core.schema\\ndisallow bind_anon\\n\
         TLSCertificateFile HOME/cert\\nTLSCertificateKeyFile HOME/key\\ndatabase ldif\\n\
         suffix dc=t\\nrootdn cn=admin,dc=t\\nrootpw test-password\\ndirectory HOME\\n' \
         > HOME/conf && exec PROGRAM -d stats -f HOME/conf -h ldaps://127.0.0.1:PORT"
    );
    let Some(server) = servers::start("/usr/sbin/slapd", &line) else {
        return;
    };
    let check = recipe("send-expect-tls", "ldap", &server);
    let ping = "LDAPTLS_REQCERT=never ldapwhoami -x -H ldaps://127.0.0.1:PORT \
                -D cn=admin,dc=t -w test-password";
    assert_quiet(&server, &check, ping, "dn:cn=admin");
}

#[test]
fn imap_with_tls() {
    let Some(server) = servers::imaps(CERTIFICATE) else {
        return;
    };
    // Dovecot ships no ping tool, and logs the end of every connection. That includes the one
    // that found its port open, which it handles only after it has started a process.
    let has_logged = || server.log().contains("Disconnected");
    wait_until("the first connection", &server, has_logged);
    let check = recipe("send-expect-tls", "imap", &server);
    let lines = logged_by(&server, || assert_outcome(&check, Outcome::Pass));
    assert!(lines.len() <= PROBES * backends().len(), "{lines:#?}");
    let is_routine = |line: &String| line.contains("Info:") && line.contains("logging out");
    assert!(lines.iter().all(is_routine), "{lines:#?}");
}

/// Gives 127.0.0.2 a name. The servers count errors only for hosts with a name, and never for
/// 127.0.0.1.
const WITH_HOSTS: &str = "printf '127.0.0.1 localhost\\n127.0.0.2 edge.test\\n' > HOME/hosts && \
                          exec unshare --mount sh -c \
                          'mount --bind HOME/hosts /etc/hosts && exec \"$@\"' sh";

const MYSQL_OPTIONS: &str = "--port=PORT --bind-address=127.0.0.1 --socket=HOME/sock \
                             --pid-file=HOME/pid --max-connect-errors=3 --performance-schema=ON \
                             --ssl-cert=HOME/cert --ssl-key=HOME/key --require-secure-transport=ON";

const MYSQL_DATA: &str = "--no-defaults --user=root --datadir=HOME/data --tmpdir=HOME \
                          --innodb-buffer-pool-size=16M";

/// Tests the recipe against a server whose clients are in `bin`, with an account of each plugin.
fn assert_mysql_is_unharmed(server: &Server, bin: &Path, plugins: &[&str]) {
    let bin = bin.display();
    let sql = |statement: &str| {
        let line = format!("{bin}/mysql --no-defaults -uroot -S HOME/sock -Ne \"{statement}\"");
        let output = client(server, &line);
        let rows = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(rows)
    };
    wait_until("a session", server, || sql("select 1").is_some());
    // A host from which no account may connect is refused before the handshake.
    sql("create user shop identified by 'test-password'").expect("an account");
    let check = |user: Option<&str>| {
        let mut keys = vec![("recipe", text("mysql"))];
        if let Some(user) = user {
            keys.extend([("user", text(user)), ("starttls", KeyValue::Flag(true))]);
        }
        let egress = Egress {
            source: Some([127, 0, 0, 2].into()),
            ..Egress::default()
        };
        CheckDraft {
            egress: Some(Box::new(egress)),
            ..check_of("send-expect", server.addr, keys)
        }
    };
    let ping = format!("{bin}/mysqladmin --no-defaults -h127.0.0.1 -PPORT -uwatchfire ping");
    assert_outcome(&check(None), Outcome::Pass);
    assert_outcome(&check(Some("unknown")), Outcome::Fail(Reason::BadContent));
    for plugin in plugins {
        sql(&format!("create user watchfire identified {plugin}")).expect(plugin);
        assert_quiet(server, &check(None), &ping, "Access denied");
        sql("drop user watchfire").expect("the account exists");
    }
    let errors = "select host, sum_connect_errors, count_handshake_errors \
                  from performance_schema.host_cache";
    assert_eq!(sql(errors).as_deref(), Some("edge.test\t0\t0"));

    sql("create user watchfire").expect("an account without a password");
    assert_quiet(server, &check(Some("watchfire")), &ping, "is alive");
}

#[test]
fn mysql_counts_no_handshake_error() {
    let in_target = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/mysql/bin/mysqld");
    let mysqld = std::env::var_os("MYSQLD").map_or(in_target.into(), PathBuf::from);
    let line = format!(
        "{CERTIFICATE} && PROGRAM {MYSQL_DATA} --initialize-insecure && \
         {WITH_HOSTS} PROGRAM {MYSQL_DATA} {MYSQL_OPTIONS} --mysqlx=OFF"
    );
    let Some(server) = servers::start(&mysqld.to_string_lossy(), &line) else {
        return;
    };
    let plugins = [
        "with caching_sha2_password by 'test-password'",
        "with sha256_password by 'test-password'",
    ];
    assert_mysql_is_unharmed(&server, mysqld.parent().expect("a directory"), &plugins);
}

#[test]
fn mariadb_counts_no_handshake_error() {
    let line = format!(
        "{CERTIFICATE} && mariadb-install-db {MYSQL_DATA} --skip-test-db \
         --auth-root-authentication-method=normal && \
         {WITH_HOSTS} PROGRAM {MYSQL_DATA} {MYSQL_OPTIONS} --plugin-load-add=auth_ed25519"
    );
    let Some(server) = servers::start("/usr/sbin/mariadbd", &line) else {
        return;
    };
    let plugins = [
        "by 'test-password'",
        "via ed25519 using password('test-password')",
    ];
    assert_mysql_is_unharmed(&server, Path::new("/usr/bin"), &plugins);
}
