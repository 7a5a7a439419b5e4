//! Runs the production agents of an incident's site.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::node::NodeConfig;
use watchfire_host::per_address::check_for_address;
use watchfire_host::{OriginChange, Origins, TriggerQuota};
use watchfire_probe_core::Tenant;

use super::site::Site;
use super::timeline::{Step, Timeline};
use crate::action::Action;
use crate::driver::{actions, inputs};
use crate::options::Options;
use crate::trace::History;
use crate::world::World;
use crate::world::catalog::Catalog;

/// The tenant of the pools that have a quota.
const LIMITED_TENANT: &str = "limited";

/// The early probes per second that the quota leaves to the whole POP.
const SPARE_PROBES_PER_S: f64 = 1.0;

/// Creates the world of `site`, and starts its agents.
pub(super) fn start_pop(
    site: &Site,
    timeline: &Timeline,
    seed: u64,
    has_brake: bool,
    trace: History,
) -> World {
    let options = Options {
        nodes: site.servers,
        checks: 2 * site.origins.len(),
        interval_us: site.agent_interval_us(),
        timeout_us: Some(site.timing.converted_timeout_us()),
        ..Options::default()
    };
    let mut world = World::new(options, seed, trace);
    world.catalog = Catalog::from_specs((0..options.checks).map(|index| {
        let (origin, has_moved) = (index / 2, index % 2 == 1);
        let spec = site.configured_check(origin, has_moved);
        let spec = match site.origins[origin].has_host_name {
            true => {
                check_for_address(&spec, site.address(origin, has_moved)).expect("a valid address")
            }
            false => spec,
        };
        (origin_name(site, origin), Arc::new(spec))
    }));
    world.script.connections = vec![0; options.checks];
    world.script.addresses = Some(timeline.addresses.clone());
    world.script.origins = Some(configured_origins(site, |_| false));
    for pool in &site.pools {
        for origin in pool.origins.clone() {
            let template = site.configured_check(origin, false).id();
            world
                .script
                .holders
                .extend(pool.holders.map(|hosts| (template, hosts)));
        }
    }
    world.script.configure = Some(Box::new(move |config| {
        let production = NodeConfig::new(String::new(), config.addr);
        config.ownership = production.ownership;
        config.ownership.brake.enabled = has_brake;
    }));
    for host in 0..site.servers {
        perform_step(
            &mut world,
            site,
            timeline,
            Step::Action(Action::Boot { host }),
        );
    }
    world
}

pub(super) fn perform_step(world: &mut World, site: &Site, timeline: &Timeline, step: Step) {
    match step {
        Step::Action(Action::Boot { host }) => {
            actions::execute_action(world, Action::Boot { host });
            let quota = TriggerQuota {
                spare_per_s: Some(SPARE_PROBES_PER_S),
                ..TriggerQuota::default()
            };
            let quotas = BTreeMap::from([(Tenant::from_name(LIMITED_TENANT), quota)]);
            let timeout = Duration::from_micros(site.timing.timeout_connect_us);
            let timeouts = (0..site.origins.len()).map(|origin| (site.names(origin).0, timeout));
            inputs::with_agent(world, host, |agent, _| {
                agent.host.set_trigger_quotas(quotas);
                agent.host.set_connect_timeouts(timeouts.collect());
            });
        }
        Step::Action(action) => actions::execute_action(world, action),
        Step::ReloadOrigins => {
            let new = configured_origins(site, |origin| timeline.moved_us[origin] <= world.now_us);
            let old = world
                .script
                .origins
                .replace(new.clone())
                .unwrap_or_default();
            for host in 0..site.servers {
                let [old, new] =
                    [&old, &new].map(|origins| world.script.select_origins(origins, host));
                let change = OriginChange::between(Some(&old), &new);
                inputs::with_agent(world, host, |agent, now| {
                    agent.host.configure_origins(now, &change);
                });
            }
        }
    }
}

fn origin_name(site: &Site, origin: usize) -> Arc<str> {
    let (backend, server) = site.names(origin);
    format!("{backend}/{server}").into()
}

/// Returns the agents' origins. `has_moved` selects those that have their second address.
fn configured_origins(site: &Site, has_moved: impl Fn(usize) -> bool) -> Origins {
    let mut origins = Origins::default();
    for origin in 0..site.origins.len() {
        let spec = site.configured_check(origin, has_moved(origin));
        let id = spec.id();
        if site.origins[origin].has_host_name {
            let address = site.address(origin, has_moved(origin));
            origins.alternates.insert(id, Arc::from([address]));
        }
        let pool = &site.pools[site.pool_of(origin)];
        if pool.has_quota {
            origins.tenants.insert(id, LIMITED_TENANT.into());
        } else if pool.tenant > 0 {
            origins
                .tenants
                .insert(id, format!("tenant-{}", pool.tenant).into());
        }
        origins.names.insert(origin_name(site, origin), id.into());
        origins.checks.insert(id, Arc::new(spec));
    }
    origins
}
