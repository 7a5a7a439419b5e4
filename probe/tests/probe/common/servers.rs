//! Starts real servers, each with its own port and directory. If a server is not installed, the
//! test reports a skip.

#![allow(dead_code, reason = "each test binary uses its part of this")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use watchfire_testkit::ProxyProcess;

/// A running server and its directory.
pub(crate) struct Server {
    process: ProxyProcess,
    pub(crate) addr: SocketAddr,
    home: tempfile::TempDir,
}

impl Server {
    /// Replaces HOME and PORT in `line` with the server's directory and port.
    pub(crate) fn expand(&self, line: &str) -> String {
        expand(line, self.home.path(), self.addr)
    }

    /// Returns what the server has written to its standard output and standard error.
    pub(crate) fn log(&self) -> String {
        self.process.log()
    }
}

fn expand(line: &str, home: &Path, addr: SocketAddr) -> String {
    line.replace("PORT", &addr.port().to_string())
        .replace("HOME", &home.display().to_string())
}

/// Starts a server with the shell command `line`, in which HOME and PORT stand for its directory
/// and port.
pub(crate) fn start(program: &str, line: &str) -> Option<Server> {
    if !watchfire_testkit::has_file(program) {
        return None;
    }
    let home = tempfile::tempdir().expect("a folder");
    // Servers that drop root privileges also need access.
    let _ = Command::new("chmod").arg("777").arg(home.path()).status();
    let addr = watchfire_testkit::free_addrs(1)[0];
    let line = expand(line, home.path(), addr).replace("PROGRAM", program);
    let log = home.path().join("log");
    let mut process = ProxyProcess::spawn(Command::new("sh").args(["-c", &line]), log).unwrap();
    process.await_addr(addr).unwrap();
    Some(Server {
        process,
        addr,
        home,
    })
}

/// Redis.
pub(crate) fn redis() -> Option<Server> {
    let line = "exec PROGRAM --port PORT --dir HOME --save '' --appendonly no";
    start("/usr/bin/redis-server", line)
}

/// Memcached.
pub(crate) fn memcached() -> Option<Server> {
    let line = "exec PROGRAM -u nobody -l 127.0.0.1 -p PORT";
    start("/usr/bin/memcached", line)
}

/// OpenLDAP.
pub(crate) fn ldap() -> Option<Server> {
    let line = "printf 'include /etc/ldap/schema/core.schema\\ndatabase ldif\\nsuffix \"dc=t\"\\n\
                directory HOME\\n' > HOME/conf && \
                exec PROGRAM -d 0 -f HOME/conf -h ldap://127.0.0.1:PORT";
    start("/usr/sbin/slapd", line)
}

/// Dovecot.
pub(crate) fn imap() -> Option<Server> {
    let line = "printf 'base_dir = HOME/run\\nlog_path = HOME/log\\nprotocols = imap\\n\
                ssl = no\\nservice imap-login {\\n inet_listener imap {\\n port = PORT\\n }\\n\
                inet_listener imaps {\\n port = 0\\n }\\n}\\n\
                passdb {\\n driver = static\\n}\\nuserdb {\\n driver = static\\n}\\n' \
                > HOME/conf && exec PROGRAM -F -c HOME/conf";
    start("/usr/sbin/dovecot", line)
}

/// Starts Dovecot with implicit TLS, after the shell line `certificate` has created HOME/cert and
/// HOME/key.
pub(crate) fn imaps(certificate: &str) -> Option<Server> {
    let line = format!(
        "{certificate} && printf 'base_dir = HOME/run\\nlog_path = HOME/log\\nprotocols = imap\\n\
         ssl = required\\nssl_cert = <HOME/cert\\nssl_key = <HOME/key\\n\
         service imap-login {{\\n inet_listener imap {{\\n port = 0\\n }}\\n\
         inet_listener imaps {{\\n port = PORT\\n }}\\n}}\\n\
         passdb {{\\n driver = static\\n}}\\nuserdb {{\\n driver = static\\n}}\\n' \
         > HOME/conf && exec PROGRAM -F -c HOME/conf"
    );
    start("/usr/sbin/dovecot", &line)
}

/// OpenSMTPD.
pub(crate) fn smtp() -> Option<Server> {
    let line = "printf 'listen on 127.0.0.1 port PORT\\naction a relay\\nmatch from any for any \
                reject\\n' > HOME/conf && exec PROGRAM -d -f HOME/conf";
    start("/usr/sbin/smtpd", line)
}

/// MariaDB, whose user root has no password.
pub(crate) fn mysql() -> Option<Server> {
    let line = "mysql_install_db --no-defaults --datadir=HOME/data --user=nobody \
                --auth-root-authentication-method=normal >/dev/null 2>&1; \
                exec PROGRAM --no-defaults --datadir=HOME/data --user=nobody --port=PORT \
                --bind-address=127.0.0.1 --socket=HOME/sock --pid-file=HOME/pid \
                --max-connect-errors=10";
    start("/usr/sbin/mariadbd", line)
}

/// PostgreSQL, which trusts everybody, with more options.
pub(crate) fn postgresql(options: &str) -> Option<Server> {
    postgresql_after("true", options)
}

/// Starts PostgreSQL after the shell line `prepare` has run on its new data directory.
pub(crate) fn postgresql_after(prepare: &str, options: &str) -> Option<Server> {
    let found = std::fs::read_dir("/usr/lib/postgresql")
        .ok()
        .and_then(|mut versions| versions.next()?.ok())
        .map(|version| version.path().join("bin/postgres"));
    let program = found.unwrap_or_else(|| "/usr/lib/postgresql/bin/postgres".into());
    let program = program.display().to_string();
    let bin = program.trim_end_matches("/postgres").to_owned();
    let line = format!(
        "chown postgres HOME && setpriv --reuid postgres --regid postgres --clear-groups \
         {bin}/initdb -N -D HOME/data >/dev/null 2>&1 && {prepare} && \
         exec setpriv --reuid postgres \
         --regid postgres --clear-groups PROGRAM -D HOME/data -p PORT -k HOME \
         -c listen_addresses=127.0.0.1 {options}"
    );
    start(&program, &line)
}
