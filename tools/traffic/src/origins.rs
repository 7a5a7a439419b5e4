//! Serves every origin address. Each side has its own copy of an origin's workers and pauses.
//!
//! The last two bytes of a connection's source address are its side, and its server counted from 1.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::{draw, find_header, now, record, sleep_until};

/// The maximum number of sides. A source address beyond it belongs to no server.
const SIDES: usize = 8;

/// The way in which an origin answers. By default, it answers everything at once with 200.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Behaviour {
    probe_status: Option<u16>,
    client_status: Option<u16>,
    /// The share of the probes and requests to which these two statuses apply.
    failing_share: Option<f64>,
    /// The period, in requests, with which `client_status` applies. The first request has it.
    failing_period: Option<u64>,
    /// The only server, counted from 0, to which they apply.
    only_server: Option<usize>,
    /// The status for the probes that have Watchfire's `User-Agent`.
    agent_status: Option<u16>,
    /// The health paths that are answered with 404.
    retired_paths: Vec<String>,
    /// The share of the requests that receive 500 and do not count as failed.
    background: f64,
    /// The share of the requests that receive 500 and count as failed.
    error_rate: f64,
    /// Whether no request should arrive, as at a replica.
    is_off_limits: bool,
    probe_latency_s: f64,
    client_latency_s: f64,
    /// Whether a latency with a median of 20 ms and a p99 of 520 ms is added.
    has_long_tail: bool,
    /// The length and the period of regular pauses, in seconds.
    pauses: Option<(f64, f64)>,
    capacity: Option<Capacity>,
    keeps_alive: bool,
    /// Whether running requests are closed without a response, as by a process that is killed.
    closes_requests: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
struct Capacity {
    workers: usize,
    /// The time for which a request occupies a worker.
    cost_s: f64,
    /// The longest wait for a worker, beyond which a request receives 503.
    backlog_s: f64,
    /// Whether the cost varies by half, and probes wait for a worker too.
    #[serde(default)]
    is_single_queue: bool,
}

#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Pause {
    seconds: f64,
    begins: Trigger,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Trigger {
    Now,
    /// Each side pauses at its next probe.
    OwnProbe,
    /// All sides pause at the next probe of any side, because one of them sends none.
    AnyProbe,
}

#[derive(Default)]
struct SideState {
    /// The time at which each worker becomes free.
    free_at: Vec<f64>,
    paused_until: f64,
    next_pause: Option<Pause>,
    /// The last time at which the origin was recorded as used.
    used_at: f64,
    /// The number of requests since the behaviour has changed.
    requests: u64,
}

#[derive(Default)]
struct Origin {
    behaviour: Behaviour,
    sides: [SideState; SIDES],
}

#[derive(Default)]
pub(crate) struct Origins(RefCell<HashMap<IpAddr, Origin>>);

/// The two ends of a connection.
#[derive(Clone, Copy)]
struct Route {
    host: IpAddr,
    side: usize,
    server: usize,
}

struct Answer {
    at: f64,
    status: u16,
    /// The header line that tells the client how to count the response.
    marker: &'static str,
}

pub(crate) fn listen(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(4_096)
}

impl Origins {
    fn with<T>(&self, host: IpAddr, act: impl FnOnce(&mut Origin) -> T) -> T {
        act(self.0.borrow_mut().entry(host).or_default())
    }

    pub(crate) fn set_behaviour(&self, host: IpAddr, behaviour: Behaviour) {
        self.with(host, |origin| {
            origin.behaviour = behaviour;
            origin.sides.iter_mut().for_each(|side| side.requests = 0);
        });
    }

    pub(crate) fn pause(&self, host: IpAddr, pause: Pause) {
        self.with(host, |origin| {
            for side in &mut origin.sides {
                match pause.begins {
                    Trigger::Now => side.paused_until = now() + pause.seconds,
                    _ => side.next_pause = Some(pause),
                }
            }
        });
    }

    pub(crate) async fn serve(self: Rc<Self>, listener: TcpListener) -> io::Result<()> {
        loop {
            let (stream, peer) = listener.accept().await?;
            let IpAddr::V6(source) = peer.ip() else {
                continue;
            };
            let [.., side, server] = source.octets().map(usize::from);
            if let (Ok(local), 0..SIDES, 1..) = (stream.local_addr(), side, server) {
                let route = Route {
                    host: local.ip().to_canonical(),
                    side,
                    server: server - 1,
                };
                tokio::task::spawn_local(Rc::clone(&self).serve_connection(stream, route));
            }
        }
    }

    async fn serve_connection(self: Rc<Self>, mut stream: TcpStream, route: Route) -> Option<()> {
        let mut buffer = [0; 2_048];
        let mut length = 0;
        loop {
            match stream.read(&mut buffer[length..]).await {
                Ok(0) | Err(_) => return None,
                Ok(count) => length += count,
            }
            let mut headers = [httparse::EMPTY_HEADER; 24];
            let mut request = httparse::Request::new(&mut headers);
            if request.parse(&buffer[..length]).ok()?.is_partial() {
                continue;
            }
            length = 0;
            let number =
                find_header(request.headers, "x-request").and_then(|text| text.parse().ok());
            let Answer {
                mut at,
                status,
                marker,
            } = self.with(route.host, |origin| match number {
                Some(number) => origin.answer_client(route, number, &request),
                None => origin.answer_probe(route, &request),
            });
            // A pause also delays the responses that are being prepared.
            while at > now() {
                sleep_until(at).await;
                at = self.with(route.host, |origin| origin.sides[route.side].paused_until);
            }
            if self.with(route.host, |origin| origin.behaviour.closes_requests) {
                return None;
            }
            let stays_open = number.is_some()
                && request.version == Some(1)
                && self.with(route.host, |origin| origin.behaviour.keeps_alive);
            let close = if stays_open {
                ""
            } else {
                "Connection: close\r\n"
            };
            let host = route.host;
            let response = format!(
                "HTTP/1.1 {status} X\r\nX-Origin: {host}\r\n{marker}{close}Content-Length: 0\r\n\r\n"
            );
            stream.write_all(response.as_bytes()).await.ok()?;
            if !stays_open {
                return Some(());
            }
        }
    }
}

impl Behaviour {
    fn fails(&self, route: Route, number: u64) -> bool {
        self.only_server.is_none_or(|server| server == route.server)
            && self
                .failing_share
                .is_none_or(|share| draw("failing", number) < share)
    }

    /// Returns the time at which the origin begins to handle the request `number`.
    fn resumes_at(&self, side: &SideState, number: u64) -> f64 {
        let mut at = now();
        if let Some((length_s, period_s)) = self.pauses {
            at += (length_s - at % period_s).max(0.0);
        }
        if self.has_long_tail {
            // This is the Box-Muller transform.
            let normal = (-2.0 * draw("radius", number).ln()).sqrt()
                * (std::f64::consts::TAU * draw("angle", number)).cos();
            at += (0.02 * (1.4 * normal).exp()).min(1.8);
        }
        at.max(side.paused_until)
    }
}

impl Origin {
    fn answer_probe(&mut self, route: Route, request: &httparse::Request<'_, '_>) -> Answer {
        let path = request.path.unwrap_or("-");
        let is_agent = find_header(request.headers, "user-agent")
            .is_some_and(|name| name.starts_with("watchfire"));
        let sender = if is_agent { "agent" } else { "proxy" };
        record(
            "probes",
            now(),
            route.side,
            route.host,
            format_args!("{sender}:{path}"),
        );
        if let Some(pause) = self.sides[route.side].next_pause {
            for (index, side) in self.sides.iter_mut().enumerate() {
                if index == route.side || pause.begins == Trigger::AnyProbe {
                    side.paused_until = now() + pause.seconds;
                    side.next_pause = None;
                }
            }
        }
        let behaviour = &self.behaviour;
        let side = &self.sides[route.side];
        let number = now().to_bits();
        let status = match (behaviour.agent_status, behaviour.probe_status) {
            _ if behaviour
                .retired_paths
                .iter()
                .any(|retired| retired == path) =>
            {
                404
            }
            (Some(status), _) if is_agent => status,
            (_, Some(status)) if behaviour.fails(route, number) => status,
            _ => 200,
        };
        let mut at = behaviour.resumes_at(side, number);
        if behaviour
            .capacity
            .is_some_and(|capacity| capacity.is_single_queue)
        {
            at = side.free_at.iter().copied().fold(at, f64::max);
        }
        Answer {
            at: at + behaviour.probe_latency_s,
            status,
            marker: "",
        }
    }

    fn answer_client(
        &mut self,
        route: Route,
        number: u64,
        request: &httparse::Request<'_, '_>,
    ) -> Answer {
        let behaviour = &self.behaviour;
        let side = &mut self.sides[route.side];
        if now() - side.used_at > 1.0 {
            side.used_at = now();
            record("used", now(), route.side, route.host, route.host);
        }
        let marker = if behaviour.is_off_limits {
            "X-Off-Limits: 1\r\n"
        } else {
            ""
        };
        let mut at = behaviour.resumes_at(side, number);
        let is_due = behaviour
            .failing_period
            .is_none_or(|period| side.requests.is_multiple_of(period));
        side.requests += 1;
        if let Some(status) = behaviour.client_status
            && is_due
            && behaviour.fails(route, number)
        {
            return Answer { at, status, marker };
        }
        if let Some(capacity) = behaviour.capacity {
            side.free_at.resize(capacity.workers.max(1), 0.0);
            side.free_at.sort_by(f64::total_cmp);
            if side.free_at[0] - at > capacity.backlog_s {
                return Answer {
                    at,
                    status: 503,
                    marker,
                };
            }
            let factor = if capacity.is_single_queue {
                0.5 + draw("cost", number)
            } else {
                1.0
            };
            at = at.max(side.free_at[0]) + capacity.cost_s * factor;
            side.free_at[0] = at;
        }
        at += behaviour.client_latency_s;
        let is_provoked = find_header(request.headers, "x-provoke").is_some();
        if is_provoked || draw(&route.host.to_string(), number) < behaviour.background {
            return Answer {
                at,
                status: 500,
                marker: "X-Background: 1\r\n",
            };
        }
        let status = if draw("error", number) < behaviour.error_rate {
            500
        } else {
            200
        };
        Answer { at, status, marker }
    }
}
