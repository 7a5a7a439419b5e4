//! The behaviour that the webhook and `[origins.remote]` share, and oversized batches.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::TIMEOUT;
use super::seeded::{Seeded, event, ids, oversized_event};
use crate::support::write_secret;

/// `user:s3cret/+` in a URL and in a header.
const USERINFO: &str = "user:s3cret%2F+";
const BASIC: &str = "Basic dXNlcjpzM2NyZXQvKw==";

const METHODS: [&str; 2] = ["GET", "POST"];

#[derive(Clone, Debug)]
struct Request {
    method: String,
    path: String,
    head: String,
    events: Vec<Value>,
    at: Instant,
    /// The response's status and headers. If it is empty, the connection is closed with
    /// the body unread.
    response: String,
}

impl Request {
    fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    }

    fn length(&self) -> usize {
        let length = self.header("content-length");
        length.map_or(0, |length| length.parse().unwrap())
    }
}

/// An HTTP server that records requests. It also acts as a proxy whose tunnels end at itself.
struct Server {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// Starts a server. `respond` receives each request and the number of earlier requests
    /// with the same method.
    fn start(ip: &str, respond: impl Fn(&Request, usize) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind((ip, 0)).unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let requests = Arc::clone(&server.requests);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                // An agent that is killed closes its connection early.
                let _ = serve(stream.unwrap(), &requests, &respond);
            }
        });
        server
    }

    fn requests(&self, method: &str) -> Vec<Request> {
        let all = self.requests.lock().unwrap();
        let of_method = all.iter().filter(|request| request.method == method);
        of_method.cloned().collect()
    }

    /// Waits for `count` requests with `method`, and returns all of them.
    fn wait(&self, seeded: &Seeded, method: &str, count: usize) -> Vec<Request> {
        let has_them = || self.requests(method).len() >= count;
        seeded.agent().wait(method, TIMEOUT, has_them);
        self.requests(method)
    }

    fn accepted(&self) -> Vec<Value> {
        let posts = self.requests("POST").into_iter();
        let accepted = posts.filter(|request| request.response == OK);
        accepted.flat_map(|request| request.events).collect()
    }
}

const OK: &str = "200 OK";

fn serve(
    stream: TcpStream,
    requests: &Mutex<Vec<Request>>,
    respond: &impl Fn(&Request, usize) -> String,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let mut words = head.split(' ').map(str::to_owned);
        let mut request = Request {
            method: words.next().unwrap(),
            path: words.next().unwrap(),
            head: head.clone(),
            events: Vec::new(),
            at: Instant::now(),
            response: String::new(),
        };
        let mut requests = requests.lock().unwrap();
        let earlier = requests.iter().filter(|it| it.method == request.method);
        let response = respond(&request, earlier.count());
        if response.is_empty() {
            return Ok(());
        }
        if request.method == "POST" {
            let mut body = vec![0; request.length()];
            stream.read_exact(&mut body)?;
            request.events = serde_json::from_slice(&body)?;
        }
        let is_tunnel = request.method == "CONNECT";
        let rest = match is_tunnel {
            true => "\r\n",
            false => "Content-Length: 2\r\n\r\n[]",
        };
        let text = format!("HTTP/1.1 {response}\r\n{rest}");
        request.response = response;
        requests.push(request);
        stream.get_mut().write_all(text.as_bytes())?;
        if !is_tunnel {
            return Ok(());
        }
    }
}

/// Configures both clients with `url` and a headers file that contains `headers`.
fn both_clients(url: &str, headers: &str) -> Seeded {
    let keys = format!("url = \"{url}\"\nheaders_file = \"headers\"\n");
    let seeded = Seeded::new("webhook", &keys);
    let remote = format!("[origins.remote]\n{keys}every = \"1s\"\n");
    seeded.agent().edit("files = [\"origins.toml\"]\n", &remote);
    write_secret(&seeded.agent().home.join("headers"), headers);
    seeded
}

fn webhook(server: &Server) -> Seeded {
    Seeded::new("webhook", &format!("url = \"http://{}/\"", server.address))
}

#[test]
fn credentials_in_a_url_are_sent_as_basic_authentication_and_never_shown() {
    let server = Server::start("127.0.0.1", |_, earlier| {
        if earlier == 0 { "401 No" } else { OK }.into()
    });
    let address = server.address;
    let mut seeded = both_clients(&format!("http://{USERINFO}@{address}/x"), "");
    let trace = ("RUST_LOG".into(), "trace".into());
    seeded.pop.agents[0].env.push(trace);
    seeded.start(&[event("a", 1, "down")]);
    for method in METHODS {
        for request in server.wait(&seeded, method, 2) {
            assert_eq!(request.header("authorization"), Some(BASIC));
            assert_eq!(request.header("host"), Some(&*address.to_string()));
            assert!(!request.head.contains("s3cret"), "{request:?}");
        }
    }
    seeded.wait_for_log("fetching origins from the control plane succeeds again");
    let agent = seeded.agent();
    let status = agent.status();
    assert_eq!(
        status["origins_remote"]["url"],
        format!("http://{address}/x")
    );
    let config = agent.config();
    let checked = crate::support::watchfire(&["config", "check", config.to_str().unwrap()]);
    assert!(checked.status.success(), "{checked:?}");
    let stored = std::fs::read_to_string(agent.home.join("state/node-0.remote.toml")).unwrap();
    let shown = [agent.log(), seeded.metrics(), stored].concat();
    let shown = format!("{shown}{status}{checked:?}");
    // A hex dump of the request has 16 bytes in a line, so the search is for short parts.
    for part in ["s3cret", &BASIC[6..14], &BASIC[14..22]] {
        assert!(!shown.contains(part), "{shown}");
    }
}

#[test]
fn secrets_follow_a_redirect_within_a_server_and_never_beyond_it() {
    let home = Arc::new(Mutex::new(String::new()));
    let back = Arc::clone(&home);
    let other = Server::start("127.0.0.2", move |_, _| {
        format!("307 Back\r\nLocation: http://{}/end", back.lock().unwrap())
    });
    let away = other.address;
    let server = Server::start("127.0.0.1", move |request, _| match &*request.path {
        "/a/start" => "308 Moved\r\nLocation: ../same".into(),
        "/same" => format!("307 Away\r\nLocation: http://{away}/"),
        _ => OK.into(),
    });
    *home.lock().unwrap() = server.address.to_string();
    let url = format!("http://{USERINFO}@{}/a/start", server.address);
    let mut seeded = both_clients(&url, "X-Api-Key: key\n");
    let events = [event("a", 1, "down")];
    seeded.start(&events);
    let secrets = |request: &Request| {
        ["authorization", "x-api-key"].map(|name| request.header(name).map(str::to_owned))
    };
    for method in METHODS {
        let requests = server.wait(&seeded, method, 3);
        let all = [BASIC, "key"].map(|value| Some(value.to_owned()));
        assert_eq!([&requests[1].path, &requests[2].path], ["/same", "/end"]);
        assert_eq!(secrets(&requests[0]), all);
        assert_eq!(secrets(&requests[1]), all);
        assert_eq!(secrets(&other.requests(method)[0]), [None, None]);
        assert_eq!(secrets(&requests[2]), [None, None]);
    }
    assert_eq!(ids(&server.accepted()), ids(&events));
}

#[test]
fn a_redirect_that_cannot_be_followed_loses_nothing_and_each_new_reason_is_logged() {
    let server = Server::start("127.0.0.1", |_, earlier| {
        match earlier {
            0 | 1 => "302 Found\r\nLocation: /login?s3cret",
            2..=5 => "307 Loop\r\nLocation: /",
            _ => OK,
        }
        .into()
    });
    let mut seeded = webhook(&server);
    let events = [event("a", 1, "down")];
    seeded.start(&events);
    seeded.wait_for_log("event delivery succeeds again");
    assert_eq!(ids(&server.accepted()), ids(&events));
    assert!(server.requests("GET").is_empty());
    let log = seeded.agent().log();
    for reason in ["turn the POST into a GET", "follows at most 3 redirects"] {
        assert_eq!(log.matches(reason).count(), 1, "{log}");
    }
    assert!(!log.contains("s3cret"), "{log}");
}

#[test]
fn both_clients_use_the_proxy_of_the_environment_and_the_file_overrides_the_url() {
    let proxy = Server::start("127.0.0.1", |_, _| OK.into());
    let url = "http://ignored@plane.invalid:8080/x";
    let mut seeded = both_clients(url, "Authorization: Bearer file\n");
    seeded.pop.agents[0].env = vec![
        ("http_proxy".into(), format!("{USERINFO}@{}", proxy.address)),
        ("no_proxy".into(), "other.invalid".into()),
    ];
    seeded.start(&[event("a", 1, "down")]);
    for method in METHODS {
        let request = &proxy.wait(&seeded, method, 1)[0];
        assert_eq!(request.header("authorization"), Some("Bearer file"));
        assert_eq!(request.header("proxy-authorization"), None);
    }
    for tunnel in proxy.wait(&seeded, "CONNECT", 2) {
        assert_eq!(tunnel.path, "plane.invalid:8080");
        assert_eq!(tunnel.header("proxy-authorization"), Some(BASIC));
        assert_eq!(tunnel.header("authorization"), None);
    }
}

#[test]
fn both_clients_obey_both_forms_of_retry_after_despite_a_reload() {
    let responses = [
        "429 Wait\r\nRetry-After: 3",
        "503 Wait\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\
         Retry-After: Sun, 06 Nov 1994 08:49:40 GMT",
    ];
    let runs = responses.map(|response| {
        let respond = move |_: &Request, earlier| if earlier == 0 { response } else { OK }.into();
        let server = Server::start("127.0.0.1", respond);
        let mut seeded = both_clients(&format!("http://{}/", server.address), "");
        seeded.start(&[event("a", 1, "down")]);
        server.wait(&seeded, "GET", 1);
        seeded.agent().reload();
        (server, seeded)
    });
    for (server, seeded) in &runs {
        for method in METHODS {
            let requests = server.wait(seeded, method, 2);
            let delay = requests[1].at - requests[0].at;
            assert!(delay >= Duration::from_secs(3), "{method} after {delay:?}");
        }
    }
}

#[test]
fn batches_are_split_until_they_fit_and_only_an_oversized_event_is_set_aside() {
    let server = Server::start("127.0.0.1", |request, _| {
        if request.length() > 2_000 {
            "413 Too Large"
        } else {
            OK
        }
        .into()
    });
    let mut events: Vec<_> = (0..600).map(|n| event("a", n, "down")).collect();
    events[300] = oversized_event("a", 300);
    // Not an event, like a line that a disk fault corrupted.
    events[400] = 7.into();
    let mut seeded = webhook(&server);
    seeded.start(&events);
    seeded.wait_for_counts(598, 2);
    let (corrupt, oversized) = (events.remove(400), events.remove(300));
    assert_eq!(ids(&server.accepted()), ids(&events));
    let rejected = seeded.rejected();
    assert_eq!(rejected[0]["opinions"], oversized["opinions"]);
    assert_eq!(rejected[1..], [corrupt]);
    seeded.wait_for_log("the event's line in the spool is corrupt");
    let log = seeded.agent().log();
    assert_eq!(log.matches("splitting the batch").count(), 1, "{log}");
    let is_it = |line: &str| line.contains("rejected.jsonl") && line.contains("413");
    assert!(log.lines().any(is_it), "{log}");
}

#[test]
fn a_batch_is_also_split_if_the_server_closes_the_connection_on_it() {
    let server = Server::start("127.0.0.1", |request, _| {
        if request.length() > 50_000 { "" } else { OK }.into()
    });
    let events: Vec<_> = (0..500).map(|n| event("a", n, "down")).collect();
    let mut seeded = webhook(&server);
    seeded.start(&events);
    seeded.wait_for_counts(500, 0);
    assert_eq!(ids(&server.accepted()), ids(&events));
}

#[test]
fn a_413_with_retry_after_is_temporary() {
    let server = Server::start("127.0.0.1", |_, earlier| {
        if earlier == 0 {
            "413 Later\r\nRetry-After: 0"
        } else {
            OK
        }
        .into()
    });
    let mut seeded = webhook(&server);
    seeded.start(&[event("a", 1, "down")]);
    seeded.wait_for_counts(1, 0);
}

#[test]
fn shutdown_does_not_wait_for_a_webhook_that_hangs() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("url = \"http://{}/\"", listener.local_addr().unwrap());
    let mut seeded = Seeded::new("webhook", &url);
    seeded.start(&[event("a", 1, "down")]);
    let _unanswered = listener.accept().unwrap();
    let began = Instant::now();
    assert!(seeded.pop.agents[0].stop().success());
    // The request's timeout is 10 s.
    assert!(began.elapsed() < Duration::from_secs(6));
}
