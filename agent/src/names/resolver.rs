//! The resolver thread: asks the DNS what [`NameCache`] wants to know, and hands on what is
//! news. It waits for the network, and nobody waits for it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig as Servers, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::lookup_ip::LookupIp;
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use watchfire_host::resolve::{
    FamilyAnswer, NameCache, NameChange, Queries, Remembered, Resolution, Wanted,
};
use watchfire_probe_core::HostName;
use watchfire_wire::Time;

use crate::clock;
use crate::config::ResolverConfig;
use crate::limits::{NEWS, SERVICE_HOSTS};

/// Whose name servers are asked unless the configuration names some.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// From one look at it to the next.
const RESOLV_CONF_LOOK: Duration = Duration::from_secs(10);

/// What of the thread its owner holds. Dropping it ends the thread.
#[derive(Debug)]
pub(crate) struct Resolver {
    wanted: watch::Sender<Wanted>,
    asked: Arc<Mutex<Queries>>,
}

impl Resolver {
    /// Starts the thread, which asks for nothing yet and remembers this of an earlier life. What becomes known of names comes
    /// by the receiver; while nobody takes it, nothing more is asked.
    pub(crate) fn start(
        config: &ResolverConfig,
        remembered: Remembered,
    ) -> std::io::Result<(Self, mpsc::Receiver<Vec<NameChange>>)> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (wanted, wants) = watch::channel(Wanted::new());
        let (sender, news) = mpsc::channel(NEWS);
        let asked = Arc::new(Mutex::new(Queries::default()));
        let thread = Thread {
            names: NameCache::new(config.times).remembering(remembered),
            servers: NameServers::new(config),
            asked: Arc::clone(&asked),
            news: sender,
        };
        std::thread::Builder::new()
            .name("resolver".into())
            .spawn(move || runtime.block_on(thread.run(wants)))?;
        Ok((Self { wanted, asked }, news))
    }

    /// Only these names are asked for from now on.
    pub(crate) fn want(&self, names: Wanted) {
        self.wanted.send_if_modified(|wanted| {
            let other = *wanted != names;
            *wanted = names;
            other
        });
    }

    /// What was asked and answered, as it goes on.
    pub(crate) fn asked(&self) -> Arc<Mutex<Queries>> {
        Arc::clone(&self.asked)
    }
}

/// Asks for one name, once, on this thread.
///
/// # Errors
///
/// The runtime cannot be made.
pub(crate) fn once(config: &ResolverConfig, name: &HostName) -> std::io::Result<Resolution> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut names = NameCache::new(config.times);
    names.want(Time::ZERO, &Wanted::from([(name.clone(), "".into())]));
    names.poll_query(Time::ZERO);
    let resolver = NameServers::new(config).now();
    let (v4, v6) = runtime.block_on(ask(resolver, name.clone()));
    let news = names.answered(Time::ZERO, name, v4, v6);
    Ok(news.map(|news| news.known).unwrap_or_default())
}

struct Thread {
    names: NameCache,
    servers: NameServers,
    asked: Arc<Mutex<Queries>>,
    news: mpsc::Sender<Vec<NameChange>>,
}

impl Thread {
    /// Until nobody wants names any more.
    async fn run(mut self, mut wants: watch::Receiver<Wanted>) {
        let mut flights = JoinSet::new();
        // By task, so that one that panics is an answer too.
        let mut asking: HashMap<tokio::task::Id, HostName> = HashMap::new();
        loop {
            while let Some(name) = self.names.poll_query(clock::now()) {
                let task = flights.spawn(ask(self.servers.now(), name.clone()));
                asking.insert(task.id(), name);
            }
            *self.asked.lock().unwrap_or_else(PoisonError::into_inner) = self.names.asked();
            let now = clock::now();
            let sleep = self.names.next_timeout();
            tokio::select! {
                changed = wants.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let wanted = wants.borrow_and_update().clone();
                    self.names.want(now, &wanted);
                }
                Some(ended) = flights.join_next_with_id(), if !flights.is_empty() => {
                    let (id, (v4, v6)) = match ended {
                        Ok(ended) => ended,
                        Err(error) => {
                            let failed = FamilyAnswer::Failed("an unexpected error on our side".into());
                            (error.id(), (failed.clone(), failed))
                        }
                    };
                    let Some(name) = asking.remove(&id) else { continue };
                    if let Some(news) = self.names.answered(clock::now(), &name, v4, v6)
                        && self.news.send(vec![news]).await.is_err()
                    {
                        return;
                    }
                }
                () = tokio::time::sleep(sleep.since(now)), if sleep != Time::NEVER => {}
            }
        }
    }
}

/// Who is asked, one after the other, or why nobody can be.
type Asking = Result<Arc<[TokioResolver]>, Arc<str>>;

/// The name servers, those of /etc/resolv.conf as they are now.
struct NameServers {
    config: ResolverConfig,
    resolver: Asking,
    looked: Instant,
    seen: Option<SystemTime>,
}

impl NameServers {
    fn new(config: &ResolverConfig) -> Self {
        Self {
            resolver: resolver(config),
            config: config.clone(),
            looked: Instant::now(),
            seen: modified(),
        }
    }

    fn now(&mut self) -> Asking {
        if self.config.nameservers.is_empty() && self.looked.elapsed() >= RESOLV_CONF_LOOK {
            self.looked = Instant::now();
            let seen = modified();
            if seen != self.seen {
                self.seen = seen;
                self.resolver = resolver(&self.config);
            }
        }
        self.resolver.clone()
    }
}

fn modified() -> Option<SystemTime> {
    let meta = std::fs::metadata(Path::new(RESOLV_CONF));
    meta.and_then(|meta| meta.modified()).ok()
}

fn resolver(config: &ResolverConfig) -> Asking {
    let (servers, mut options) = if config.nameservers.is_empty() {
        let read = read_system_conf();
        let (servers, options) = read.map_err(|error| format!("{RESOLV_CONF}: {error}"))?;
        (servers.name_servers().to_vec(), options)
    } else {
        let servers = config.nameservers.iter().map(|addr| {
            let at = |mut connection: ConnectionConfig| {
                connection.port = addr.port();
                connection
            };
            let both = vec![at(ConnectionConfig::udp()), at(ConnectionConfig::tcp())];
            NameServerConfig::new(addr.ip(), true, both)
        });
        (servers.collect(), ResolverOpts::default())
    };
    options.timeout = config.timeout;
    // Answers are kept by name, for as long as the floor and the ceiling say.
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    // Some servers refuse what they do not know. A longer answer comes by TCP.
    options.edns0 = false;
    if servers.len() > 1 {
        // The next one is another try.
        options.attempts = 1;
    }
    let resolvers = servers.into_iter().map(|server| {
        let server = Servers::from_name_servers(vec![server]);
        let provider = TokioRuntimeProvider::default();
        let builder = TokioResolver::builder_with_config(server, provider);
        builder.with_options(options.clone()).build()
    });
    let resolvers: Result<_, _> = resolvers.collect();
    resolvers.map_err(|error: NetError| error.to_string().into())
}

/// Asks one name server after the other until one knows, as resolv.conf(5) has it: to know
/// that there is nothing is an answer, and to fail or to refuse is none. The library would
/// ask two at once, and take the first word of either.
async fn lookup(
    servers: &[TokioResolver],
    name: &str,
    kind: RecordType,
) -> Result<Lookup, NetError> {
    let mut last = NetError::NoConnections;
    for server in servers {
        match server.lookup(name, kind).await {
            Err(error) if !error.is_no_records_found() => last = error,
            answer => return answer,
        }
    }
    Err(last)
}

/// Asks for the addresses of both families.
async fn ask(resolver: Asking, name: HostName) -> (FamilyAnswer, FamilyAnswer) {
    let failed = |why: Arc<str>| {
        (
            FamilyAnswer::Failed(Arc::clone(&why)),
            FamilyAnswer::Failed(why),
        )
    };
    let resolver = match resolver {
        Ok(resolver) => resolver,
        Err(why) => return failed(why),
    };
    // The dot at its end keeps search lists away.
    let name = format!("{name}.");
    if !name.starts_with('_') {
        return ask_host(&resolver, name, 0).await;
    }
    let found = match lookup(&resolver, &name, RecordType::SRV).await {
        Ok(found) => found,
        Err(error) if error.is_no_records_found() => {
            let none = FamilyAnswer::Answered(Vec::new(), NEGATIVE);
            return (none.clone(), none);
        }
        Err(error) => return failed(error.to_string().into()),
    };
    let lasts = lasts(found.valid_until());
    let hosts = preferred(found.answers().iter().filter_map(|it| match &it.data {
        RData::SRV(it) => Some((it.priority, it.target.to_string(), it.port)),
        _ => None,
    }));
    let mut both = [(); 2].map(|()| FamilyAnswer::Answered(Vec::new(), lasts));
    for (host, port) in hosts {
        let (v4, v6) = ask_host(&resolver, host, port).await;
        for (all, more) in both.iter_mut().zip([v4, v6]) {
            all.join(more);
        }
    }
    let [v4, v6] = both;
    (v4, v6)
}

/// Where a service is: its hosts of the best priority, in order, and no more than are
/// looked at. Weights share load out and say nothing of who is to be well.
fn preferred(records: impl Iterator<Item = (u16, String, u16)>) -> Vec<(String, u16)> {
    // A host that is the root says that there is no such service (RFC 2782).
    let mut records: Vec<_> = records.filter(|(_, host, _)| host != ".").collect();
    records.sort_unstable();
    records.dedup();
    let best = records.first().map(|(priority, ..)| *priority);
    let best = records.into_iter().take_while(|it| Some(it.0) == best);
    let hosts = best.map(|(_, host, port)| (host, port));
    hosts.take(SERVICE_HOSTS).collect()
}

async fn ask_host(
    resolver: &[TokioResolver],
    name: String,
    port: u16,
) -> (FamilyAnswer, FamilyAnswer) {
    let of = |kind| {
        let asked = lookup(resolver, &name, kind);
        async move { family(asked.await.map(LookupIp::from), port) }
    };
    tokio::join!(of(RecordType::A), of(RecordType::AAAA))
}

/// How long an answer counts.
fn lasts(until: Instant) -> Duration {
    let lasts = until.saturating_duration_since(Instant::now());
    // It counts in whole seconds, and some of this one has passed.
    Duration::from_secs_f64(lasts.as_secs_f64().ceil())
}

fn family(answer: Result<LookupIp, NetError>, port: u16) -> FamilyAnswer {
    match answer {
        Ok(found) => {
            let addresses = found.iter().map(|ip| SocketAddr::new(ip, port));
            FamilyAnswer::Answered(addresses.collect(), lasts(found.valid_until()))
        }
        Err(error) if error.is_no_records_found() => FamilyAnswer::Answered(Vec::new(), NEGATIVE),
        Err(error) => FamilyAnswer::Failed(error.to_string().into()),
    }
}

/// What there is not is asked for again as soon as [`NameCache`] will.
const NEGATIVE: Duration = Duration::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_service_the_hosts_of_the_best_priority_are_taken() {
        let of = |records: &[(u16, &str, u16)]| {
            let records = records.iter();
            preferred(records.map(|(priority, host, port)| (*priority, (*host).to_owned(), *port)))
        };
        let found = of(&[(20, "c.", 1), (10, "b.", 2), (10, "a.", 3), (10, "a.", 3)]);
        assert_eq!(found, [("a.".to_owned(), 3), ("b.".to_owned(), 2)]);
        assert_eq!(of(&[(0, ".", 0)]), [], "there is no such service");
        let hosts: Vec<_> = (0..100).map(|n| format!("h{n}.")).collect();
        let many: Vec<_> = hosts.iter().map(|host| (0, host.as_str(), 80)).collect();
        assert_eq!(of(&many).len(), SERVICE_HOSTS);
    }
}
