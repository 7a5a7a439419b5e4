//! Derives a pool's checks and its announcement from the versions that its workers have.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use watchfire_api::RefusedPool;
use watchfire_config::declared::{CheckParser, Invalid, ServerChecks, validate_names};
use watchfire_config::limits::ORIGINS;
use watchfire_config::{AgentConfig, Quotas, TenantUsage};
use watchfire_host::limits::CHANGES_PER_TURN;
use watchfire_host::{DeclaredPool, DeclaredServer, TriggerQuota, shortest_interval};
use watchfire_probe_core::Tenant;
use watchfire_probe_core::demand::Demand;
use watchfire_table::link::pools::{Declaration, bucket_of, entry_tag};
use watchfire_wire::Unmeasured;

use super::{Load, Pool, Pools, Refused, Version};
use crate::declarations::last_valid::LastValid;
use crate::declarations::queue::Lane;
use crate::declarations::record::{Record, tenant_of};
use crate::limits::DECLARATION_LINGER;

/// The parts of the agent's configuration that apply to declarations.
pub(in crate::declarations) struct Settings {
    pub(in crate::declarations) parser: CheckParser,
    quotas: Quotas,
}

impl Settings {
    pub(in crate::declarations) fn new(agent: &AgentConfig) -> Self {
        Self {
            parser: CheckParser::new(agent),
            quotas: agent.quotas.clone(),
        }
    }
}

/// The results of some evaluations.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) pools: Vec<DeclaredPool>,
    pub(crate) trigger_quotas: Vec<(Tenant, Option<TriggerQuota>)>,
    /// The name of each pool, the value of its `addresses` record, and whether its worker has disconnected.
    pub(in crate::declarations) announcements: Vec<(Arc<str>, String, bool)>,
    /// The pools that have become refused.
    pub(in crate::declarations) refusals: Vec<RefusedPool>,
}

type ServerList<'a> = Vec<(SocketAddr, Option<&'a str>)>;

/// The checks of one version.
struct Checked {
    servers: Vec<DeclaredServer>,
    load: Load,
    /// The quota or the limit that the checks exceed.
    excess: Option<String>,
}

impl Pools {
    /// Evaluates the next pools in the queue, with about as many servers as the gossip thread applies at once.
    pub(in crate::declarations) fn evaluate_next(
        &mut self,
        settings: &mut Settings,
        now: Instant,
    ) -> Batch {
        let (mut batch, mut weight) = (Batch::default(), 0);
        while weight < CHANGES_PER_TURN
            && let Some((name, lane)) = self.queue.pop()
        {
            let Some(mut pool) = self.pools.get_mut(&name).map(std::mem::take) else {
                continue;
            };
            // The pool may return, for example because its proxy restarts.
            if pool
                .closed_at
                .is_none_or(|at| now >= at + DECLARATION_LINGER)
            {
                let had_checks = pool.load.as_ref().map(|load| load.usage.checks as usize);
                let servers = self.evaluate(&name, &mut pool, settings, &mut batch);
                weight += 1 + servers.len().max(had_checks.unwrap_or(0));
                if had_checks.is_some() || !servers.is_empty() {
                    batch.pools.push(DeclaredPool {
                        name: Arc::clone(&name),
                        servers,
                        is_prompt: lane == Lane::Prompt,
                    });
                }
            }
            self.pools.insert(name, pool);
        }
        batch
    }

    /// Returns the servers of all versions of `pool`, and updates its load and its problems.
    fn evaluate(
        &mut self,
        name: &Arc<str>,
        pool: &mut Pool,
        settings: &mut Settings,
        batch: &mut Batch,
    ) -> Vec<DeclaredServer> {
        let previous = pool.load.take();
        if let Some(load) = &previous {
            self.subtract_load(load);
        }
        let (mut servers, mut hosts, mut refused) = (Vec::new(), String::new(), None);
        let mut demands = Vec::new();
        for version in &mut pool.versions {
            let record = Arc::clone(&version.record);
            let declaration = record.parse();
            for (address, host) in &declaration.servers {
                if let Some(host) = host.filter(|_| record.rights.may_announce) {
                    let _ = write!(hosts, "\t{host} {address}");
                }
            }
            if declaration.check_hash.is_none() || !record.rights.may_declare {
                continue;
            }
            let last_valid = &mut pool.last_valid;
            let (checked, problem) =
                self.check_version(version, &declaration, last_valid, settings);
            let reason = problem
                .as_ref()
                .map(|(invalid, _)| Arc::from(&*invalid.reason));
            if std::mem::replace(&mut version.problem, reason) != version.problem {
                self.buckets_with_new_problems.insert(bucket_of(name));
            }
            if let Some((invalid, is_temporary)) = problem {
                let status = describe_refusal(&declaration, invalid, checked.is_some());
                refused = Some(Refused {
                    status,
                    is_temporary,
                });
            }
            // The newest version stands for the pool, so a reload needs no second quota.
            if let Some(checked) = checked.filter(|checked| !checked.servers.is_empty()) {
                demands = checked.list_demands();
                pool.load = Some(checked.load);
                servers.extend(checked.servers);
            }
        }
        if let Some(load) = &pool.load {
            self.add_load(load);
        }
        self.demands.replace(name, &demands);
        let loads = previous.iter().chain(&pool.load);
        for load in loads.filter(|_| !settings.quotas.is_empty()) {
            let used = self.tenants.get(&load.tenant);
            let quota = used.and_then(|used| settings.quotas.trigger_quota(&load.tenant, *used));
            (batch.trigger_quotas).push((Tenant::from_name(&load.tenant), quota));
        }
        if std::mem::replace(&mut pool.has_announcement, !hosts.is_empty()) || !hosts.is_empty() {
            let hosts = hosts.trim_start_matches('\t').to_owned();
            let is_lost = pool.is_lost && pool.versions.is_empty();
            batch.announcements.push((Arc::clone(name), hosts, is_lost));
        }
        self.record_refusal(name, refused, batch);
        servers
    }

    fn record_refusal(&mut self, name: &Arc<str>, refused: Option<Refused>, batch: &mut Batch) {
        let Some(refused) = refused else {
            self.is_unsaved |= self.refused.remove(name).is_some();
            return;
        };
        if !self.refused.contains_key(name) {
            self.is_unsaved = true;
            batch.refusals.push(refused.status.clone());
        }
        self.refused.insert(Arc::clone(name), refused);
    }

    /// Returns the checks that apply to `version`, and its problem with whether that can end by itself.
    fn check_version(
        &self,
        version: &mut Version,
        declaration: &Declaration<'_>,
        last_valid: &mut Option<LastValid>,
        settings: &mut Settings,
    ) -> (Option<Checked>, Option<(Invalid, bool)>) {
        let record = &version.record;
        let problem = match self.check(record, declaration, &declaration.servers, settings) {
            Ok(Checked {
                excess: Some(excess),
                ..
            }) if !version.is_accepted => (excess.into(), true),
            Ok(checked) => {
                version.is_accepted = true;
                let (check, servers) = (Arc::clone(record), Arc::clone(record));
                *last_valid = Some(LastValid { check, servers });
                let problem = checked.find_unprobed();
                return (Some(checked), problem);
            }
            Err(invalid) => (invalid, false),
        };
        // Another user or another customer must not receive the secrets of the last check.
        let last_valid = last_valid.as_mut().filter(|last| {
            last.check.rights.user == record.rights.user
                && tenant_of(&last.check.parse()) == tenant_of(declaration)
        });
        let checked =
            last_valid.and_then(|last| self.fall_back(record, declaration, last, settings));
        (checked, Some(problem))
    }

    /// Applies the `last` valid check to the servers of the refused `record`, or else to those that it had.
    fn fall_back(
        &self,
        record: &Arc<Record>,
        declaration: &Declaration<'_>,
        last: &mut LastValid,
        settings: &mut Settings,
    ) -> Option<Checked> {
        let (check, active) = (Arc::clone(&last.check), Arc::clone(&last.servers));
        let keys = Declaration {
            check_hash: declaration.check_hash,
            ..check.parse()
        };
        let mut earlier = active.parse().servers;
        // A list that exceeds the limit is not sent.
        if !declaration.servers.is_empty() || declaration.excess.is_none() {
            let checked = self.check(&check, &keys, &declaration.servers, settings);
            if let Ok(checked @ Checked { excess: None, .. }) = checked {
                last.servers = Arc::clone(record);
                return Some(checked);
            }
            earlier.retain(|server| declaration.servers.contains(server));
        }
        self.check(&check, &keys, &earlier, settings).ok()
    }

    /// Parses the check in `declaration`, which belongs to `record`, for `servers`.
    fn check(
        &self,
        record: &Record,
        declaration: &Declaration<'_>,
        servers: &ServerList<'_>,
        settings: &mut Settings,
    ) -> Result<Checked, Invalid> {
        let tenant = tenant_of(declaration);
        validate_names(&declaration.name, tenant)?;
        if let Some(excess) = &declaration.excess {
            return Err(excess.to_string().into());
        }
        let parsed = (settings.parser).parse(tenant, &record.list_keys(declaration), servers)?;
        let (tenant, used) = match self.tenants.get_key_value(tenant) {
            Some((tenant, used)) => (Arc::clone(tenant), *used),
            None => (tenant.into(), TenantUsage::default()),
        };
        let specs = parsed
            .iter()
            .flat_map(|(_, specs)| specs)
            .map(|(spec, _)| &**spec);
        let (usage, excess) = settings.quotas.measure(&tenant, used, specs);
        let excess = match excess {
            Some(cause) => Some(format!(
                "tenant \"{tenant}\" {cause}; change the pool, or raise the quota under [tenants] in agent.toml"
            )),
            None => (self.active_checks + usage.checks > ORIGINS as u64).then(|| {
                format!("the agent would have more than {ORIGINS} declared checks; close pools")
            }),
        };
        let build = |(&(address, host), (checks, specs)): (&(_, _), ServerChecks)| DeclaredServer {
            address,
            tag: entry_tag(declaration.check_hash.unwrap_or_default(), host),
            tenant: Arc::clone(&tenant),
            checks,
            specs,
        };
        Ok(Checked {
            servers: servers.iter().zip(parsed).map(build).collect(),
            load: Load { tenant, usage },
            excess,
        })
    }

    fn add_load(&mut self, load: &Load) {
        let used = self.tenants.entry(Arc::clone(&load.tenant)).or_default();
        used.checks += load.usage.checks;
        used.probes_per_s += load.usage.probes_per_s;
        self.active_checks += load.usage.checks;
        self.active_pools += 1;
    }

    fn subtract_load(&mut self, load: &Load) {
        if let Some(used) = self.tenants.get_mut(&load.tenant) {
            used.checks -= load.usage.checks;
            used.probes_per_s -= load.usage.probes_per_s;
            if used.checks == 0 {
                self.tenants.remove(&load.tenant);
            }
        }
        self.active_checks -= load.usage.checks;
        self.active_pools -= 1;
    }
}

impl Checked {
    fn list_demands(&self) -> Vec<Demand> {
        let tenant = Tenant::from_name(&self.load.tenant);
        let specs = self.servers.iter().flat_map(|server| &server.specs);
        let permitted =
            specs.filter(|(_, it)| it.as_ref().is_none_or(|it| it.accepts_peer_verdicts()));
        let demands = permitted.map(|(spec, _)| Demand {
            addr: spec.target.ip(),
            tenant,
            interval: shortest_interval(spec),
        });
        demands.collect()
    }

    /// Returns the reason why this agent does not probe one of the servers, and whether that can end by itself.
    fn find_unprobed(&self) -> Option<(Invalid, bool)> {
        self.servers.iter().find_map(|server| {
            let refusal = server.specs.iter().find_map(|it| it.1.as_ref())?;
            let reason = format!("{} is not probed: {}", server.address, refusal.because);
            Some((reason.into(), refusal.reason != Unmeasured::Denied))
        })
    }
}

/// Describes a refusal for other users, who must not see a secret.
fn describe_refusal(
    declaration: &Declaration<'_>,
    invalid: Invalid,
    has_check: bool,
) -> RefusedPool {
    let printable = |text: &str| text.replace(char::is_control, "?");
    RefusedPool {
        pool: printable(&declaration.name),
        tenant: printable(tenant_of(declaration)),
        reason: match invalid.secret_key {
            Some(key) => format!("{key} is invalid; the proxy can read the cause from its pool"),
            None => printable(&invalid.reason),
        },
        has_check,
    }
}
