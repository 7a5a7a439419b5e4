//! Holds the models of the proxies' checkers against the real proxies.
//!
//! The test is the origin. It reads the proxy's state while a probe waits for its answer, so that each
//! reading follows a known number of results.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use watchfire_sim::switches::{Checker, Interval};
use watchfire_testkit::{ProxyProcess, SeededRng, has_program, program, run_ok, wait_until};

const PROBES: usize = 40;
const TIMEOUT: Duration = Duration::from_secs(60);

fn listen() -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

fn receive_probe(origin: &TcpListener) -> TcpStream {
    let mut probe = None;
    wait_until("a probe", TIMEOUT, || {
        probe = origin.accept().ok();
        probe.is_some()
    });
    let (probe, _) = probe.unwrap();
    let mut lines = BufReader::new(&probe).lines();
    while !lines.next().unwrap().unwrap().is_empty() {}
    probe
}

fn answer(mut probe: TcpStream, passes: bool) {
    let status = if passes { 200 } else { 503 };
    probe
        .write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes())
        .unwrap();
}

fn compare_with_haproxy(rise: u8, fall: u8) {
    let (origin, folder) = (listen(), tempfile::tempdir().unwrap());
    let config = format!(
        "global\n stats socket ./admin.sock level admin\n\
         defaults\n mode http\n timeout connect 60s\n timeout check 60s\n\
         listen shop\n bind ./clients.sock\n option httpchk\n\
         server web {} check inter 200 fastinter 50 downinter 400 rise {rise} fall {fall}\n",
        origin.local_addr().unwrap()
    )
    .replace("./", "unix@");
    let _proxy = ProxyProcess::haproxy(folder.path(), &config).unwrap();
    let command = |line: &str| {
        let mut socket = UnixStream::connect(folder.path().join("admin.sock")).unwrap();
        socket.write_all(format!("{line}\n").as_bytes()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        response
    };
    let read = |column: usize| -> u8 {
        let state = command("show servers state shop");
        let mut fields = state.lines().nth(2).unwrap().split(' ');
        fields.nth(column).unwrap().parse().unwrap()
    };
    let [state, counter, flags] = [5, 12, 13];
    let mut model = Checker::haproxy(rise, fall);
    let mut rng = SeededRng::new(rise.into());
    let mut earliest = Instant::now();
    for _ in 0..PROBES {
        let probe = receive_probe(&origin);
        assert!(Instant::now() >= earliest, "{model:?}");
        assert_eq!(read(state) == 2, model.is_up(), "{model:?}");
        std::assert_matches!(model, Checker::Counter { health, .. } if health == read(counter));
        match rng.below(8) {
            0 => {
                let is_up = rng.chance(0.5);
                command(&format!(
                    "set server shop/web health {}",
                    if is_up { "up" } else { "down" }
                ));
                model.set(is_up);
            }
            1 => {
                command("disable server shop/web; enable server shop/web");
                model = model.reloaded();
            }
            _ => {}
        }
        let passes = rng.chance(0.55);
        model.record(passes);
        // HAProxy rounds its clock to milliseconds.
        earliest = Instant::now()
            + Duration::from_millis(match model.interval() {
                Interval::Fast => 45,
                Interval::Down => 395,
                _ => 195,
            });
        answer(probe, passes);
        // A pause of the check must not bring its next probe forward.
        if model.interval() == Interval::Down {
            let mut polls = 0..10;
            while read(flags) & 1 == 1 && polls.next().is_some() {}
            command("disable health shop/web; enable health shop/web");
        }
    }
}

#[test]
fn haproxy_counts_and_waits_like_its_model() {
    if has_program("haproxy") {
        for (rise, fall) in [(2, 3), (3, 1)] {
            compare_with_haproxy(rise, fall);
        }
    }
}

#[test]
fn varnish_counts_like_its_model() {
    if !has_program("varnishd") {
        return;
    }
    let (origin, folder) = (listen(), tempfile::tempdir().unwrap());
    let vcl = format!(
        "vcl 4.1; backend web {{ .host = \"{}\"; \
         .probe = {{ .interval = 0.05s; .timeout = 60s; .window = 5; .threshold = 3; }} }}",
        origin.local_addr().unwrap()
    );
    std::fs::write(folder.path().join("default.vcl"), vcl).unwrap();
    let work = folder.path().join("work");
    let mut command = Command::new(program("varnishd"));
    command.args([
        "-j",
        "none",
        "-F",
        "-s",
        "malloc,8m",
        "-a",
        "127.0.0.1:0",
        "-T",
        "127.0.0.1:0",
    ]);
    command
        .arg("-n")
        .arg(&work)
        .arg("-f")
        .arg(folder.path().join("default.vcl"));
    let _proxy = ProxyProcess::spawn(&mut command, folder.path().join("log")).unwrap();
    let mut model = Checker::varnish(5, 3);
    let mut rng = SeededRng::new(1);
    for _ in 0..PROBES {
        let probe = receive_probe(&origin);
        let listed = run_ok(Command::new("varnishadm").arg("-n").arg(&work).args([
            "-t",
            "60",
            "backend.list",
        ]));
        let Checker::Window { results, .. } = model else {
            unreachable!()
        };
        assert!(
            listed.contains(&format!(" {}/5 ", results.count_ones())),
            "{model:?}: {listed}"
        );
        assert_eq!(
            listed.contains("healthy"),
            model.is_up(),
            "{model:?}: {listed}"
        );
        let passes = rng.chance(0.55);
        model.record(passes);
        answer(probe, passes);
    }
}
