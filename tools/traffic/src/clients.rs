//! Sends the same requests to every side, at a rate that does not depend on the responses.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::{draw, find_header, now, record, sleep_until};

/// The time after which a successful request counts as slow, in seconds.
const SLOW_S: f64 = 0.9;

/// The number of users who together send every second request.
const RETURNING_USERS: u64 = 24;

/// The number of consecutive requests with which one client provokes errors.
const BURST_REQUESTS: u64 = 20;

/// The clients of one pool.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Clients {
    pool: String,
    /// The requests per second of each side.
    rate: f64,
    /// The time after which the clients stop, if they do.
    seconds: Option<f64>,
    seed: u32,
    timeout_s: f64,
    /// Whether a returning user should always reach the same origin.
    has_sessions: bool,
    /// The share of the requests that provoke an error, in bursts.
    burst_share: f64,
    /// The socket of each side's proxies. A side without one receives no requests.
    sides: Vec<Vec<PathBuf>>,
    /// The sessions by side and user.
    #[serde(skip)]
    sessions: RefCell<HashMap<(usize, u64), Session>>,
}

struct Session {
    origin: String,
    cookie: String,
}

impl Clients {
    pub(crate) async fn run(self) {
        let clients = Rc::new(self);
        let start = now() + draw("phase", clients.seed.into()) / clients.rate;
        let count = clients.seconds.unwrap_or(f64::INFINITY) * clients.rate;
        for index in 0..count as u32 {
            sleep_until(start + f64::from(index) / clients.rate).await;
            let number = u64::from(clients.seed) << 32 | u64::from(index);
            for side in (0..clients.sides.len()).filter(|&side| !clients.sides[side].is_empty()) {
                tokio::task::spawn_local(Rc::clone(&clients).send(side, number));
            }
        }
    }

    async fn send(self: Rc<Self>, side: usize, number: u64) {
        let burst = number / BURST_REQUESTS;
        let provokes = draw("burst", burst) < self.burst_share;
        let user = match number % 2 {
            _ if provokes => RETURNING_USERS + burst,
            1 => number / 2 % RETURNING_USERS,
            _ => RETURNING_USERS + number / 2,
        };
        let proxies = &self.sides[side];
        let server = if self.has_sessions || provokes {
            user as usize % proxies.len()
        } else {
            (draw("server", number) * proxies.len() as f64) as usize
        };
        let request = format!(
            "GET /{}/{} HTTP/1.1\r\nHost: shop\r\nX-User: u{user}\r\nX-Request: {number}\r\n{}{}Connection: close\r\n\r\n",
            self.pool,
            (draw("path", number) * 1e4) as u32,
            self.sessions
                .borrow()
                .get(&(side, user))
                .map_or("", |session| &session.cookie),
            if provokes { "X-Provoke: 1\r\n" } else { "" },
        );
        let began = now();
        let mut head = Vec::with_capacity(1_024);
        // Every error leaves the head without a status, which counts as a failure.
        let timeout = Duration::from_secs_f64(self.timeout_s);
        let _ =
            tokio::time::timeout(timeout, exchange(&proxies[server], &request, &mut head)).await;
        self.count(&head, began, side, user);
    }

    fn count(&self, head: &[u8], began: f64, side: usize, user: u64) {
        let mut headers = [httparse::EMPTY_HEADER; 24];
        let mut response = httparse::Response::new(&mut headers);
        let _ = response.parse(head);
        let header = |name| find_header(response.headers, name);
        let has_session = self.has_sessions && user < RETURNING_USERS;
        let kind = if has_session { "session" } else { "single" };
        let status = response.code.unwrap_or(0);
        let count = |figure| {
            record(
                figure,
                began,
                side,
                &self.pool,
                format_args!("{kind}:{status}"),
            )
        };
        if header("x-off-limits").is_some() {
            count("misrouted");
        }
        if header("x-background").is_some() {
            return count("background");
        }
        let (200, Some(origin)) = (status, header("x-origin")) else {
            return count("failed");
        };
        if now() - began > SLOW_S {
            count("slow");
        }
        if has_session {
            let mut sessions = self.sessions.borrow_mut();
            let session = sessions.entry((side, user)).or_insert_with(|| Session {
                origin: origin.to_owned(),
                cookie: String::new(),
            });
            if let Some(cookie) = header("set-cookie").and_then(|value| value.split(';').next()) {
                session.cookie = format!("Cookie: {cookie}\r\n");
            }
            if session.origin != origin {
                record("moved", began, side, &self.pool, user);
            }
        }
    }
}

/// Sends `request`, and reads the response into `head` until the end of its headers.
async fn exchange(proxy: &Path, request: &str, head: &mut Vec<u8>) -> io::Result<()> {
    let mut stream = UnixStream::connect(proxy).await?;
    stream.write_all(request.as_bytes()).await?;
    while stream.read_buf(head).await? > 0 {
        if head.windows(4).rev().any(|bytes| bytes == b"\r\n\r\n") {
            break;
        }
    }
    Ok(())
}
