//! An in-process HTTP origin with scripted replies, which records its requests.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::origin_toml;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The origin's reaction to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// Responds with this status code.
    Status(u16),
    /// Closes the connection without a response.
    Close,
    /// Sends nothing for two seconds, and then closes the connection.
    Hang,
    /// Acts like `Hang` if the request contains this text, and otherwise responds with 200.
    HangFor(&'static str),
    /// Responds with this status code if the request contains this text, and otherwise with 200.
    StatusFor(&'static str, u16),
}

/// The arrival time and path of each request.
type RequestLog = Mutex<Vec<(Instant, String)>>;

type Plan = dyn FnMut(&str) -> Reply + Send;

/// An origin that runs until the test process exits.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) addr: SocketAddr,
    requests: Arc<RequestLog>,
}

impl Origin {
    /// Listens on a free port of `host`. `plan` returns the reply for each request's path.
    pub(crate) fn new(host: &str, plan: impl FnMut(&str) -> Reply + Send + 'static) -> Self {
        Self::on((host, 0), plan)
    }

    /// Listens on `addr`. `plan` returns the reply for each request's path.
    pub(crate) fn on(
        addr: impl ToSocketAddrs,
        plan: impl FnMut(&str) -> Reply + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let origin = Self {
            addr: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let requests = Arc::clone(&origin.requests);
        let plan: Arc<Mutex<Plan>> = Arc::new(Mutex::new(plan));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (requests, plan) = (Arc::clone(&requests), Arc::clone(&plan));
                std::thread::spawn(move || {
                    // A prober may disconnect at any time.
                    let _ = serve(stream, &requests, &plan);
                });
            }
        });
        origin
    }

    /// Starts an origin that responds with 200, or with `failure` while the returned flag is set.
    pub(crate) fn switchable(addr: impl ToSocketAddrs, failure: Reply) -> (Self, Arc<AtomicBool>) {
        let is_failing = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_failing);
        let plan = move |_: &str| match flag.load(Ordering::Relaxed) {
            true => failure,
            false => Reply::Status(200),
        };
        (Self::on(addr, plan), is_failing)
    }

    /// Starts an origin on all addresses. It hangs on the path `/N` while bit N of the returned
    /// mask is set, and otherwise responds with 200.
    pub(crate) fn with_hang_mask() -> (Self, Arc<AtomicU64>) {
        let hanging = Arc::new(AtomicU64::new(0));
        let mask = Arc::clone(&hanging);
        let plan = move |path: &str| match path.trim_start_matches('/').parse::<u32>() {
            Ok(index) if mask.load(Ordering::Relaxed) & (1 << index) != 0 => Reply::Hang,
            _ => Reply::Status(200),
        };
        (Self::new("0.0.0.0", plan), hanging)
    }

    /// Returns an origins file for [`with_hang_mask`](Self::with_hang_mask). Each of the `count`
    /// origins `oN` is in its own network, and has the further `keys`.
    pub(crate) fn origins_by_network(&self, count: usize, keys: &str) -> String {
        let timing = "interval = \"500ms\"\ntimeout = \"250ms\"";
        let origin = |n| {
            let address = format!("127.50.{n}.1:{}", self.addr.port());
            let keys = format!("path = \"/{n}\"\n{timing}\n{keys}");
            origin_toml(&format!("o{n}"), address, &keys)
        };
        (0..count).map(origin).collect()
    }

    /// Returns the number of requests within the last `span`.
    pub(crate) fn requests_within(&self, span: Duration) -> usize {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .rev()
            .take_while(|(at, _)| at.elapsed() < span)
            .count()
    }

    /// Returns the arrival times of all requests for `path`.
    pub(crate) fn arrivals(&self, path: &str) -> Vec<Instant> {
        let requests = self.requests.lock().unwrap();
        let matching = requests.iter().filter(|(_, requested)| requested == path);
        matching.map(|(at, _)| *at).collect()
    }
}

fn serve(mut stream: TcpStream, requests: &RequestLog, plan: &Mutex<Plan>) -> std::io::Result<()> {
    let mut request = Vec::new();
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        let mut buffer = [0; 4_096];
        let read = stream.read(&mut buffer)?;
        if read == 0 {
            return Ok(());
        }
        request.extend_from_slice(&buffer[..read]);
    }
    let text = String::from_utf8_lossy(&request);
    let path = text.split(' ').nth(1).unwrap_or_default();
    (requests.lock().unwrap()).push((Instant::now(), path.to_owned()));
    let reply = match (plan.lock().unwrap())(path) {
        Reply::HangFor(marker) | Reply::StatusFor(marker, _) if !text.contains(marker) => {
            Reply::Status(200)
        }
        reply => reply,
    };
    match reply {
        Reply::Status(status) | Reply::StatusFor(_, status) => write!(
            stream,
            "HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        ),
        Reply::Close => Ok(()),
        Reply::Hang | Reply::HangFor(_) => {
            std::thread::sleep(Duration::from_secs(2));
            Ok(())
        }
    }
}
