//! Applies random changes of declarations and of the configuration to one host, and compares it with a model.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_core::node::{Node, NodeConfig};
use watchfire_core::rng::Rng;
use watchfire_probe_core::CheckDraft;
use watchfire_table::{HeapReader, HeapStorage, Stat, Writer, WriterOptions};
use watchfire_wire::{Time, Unmeasured};

use super::*;
use crate::limits::DECLARED_VERDICT_MEMORY;
use crate::{Host, Origins};

/// A server's port, and the variant of its check.
type Choice = (u16, u32);

fn build_spec((port, variant): Choice, tenant_uid: Option<NonZeroU32>) -> Arc<CheckSpec> {
    let draft = CheckDraft {
        interval: Duration::from_secs(variant.into()),
        tenant_uid,
        ..CheckDraft::tcp(([10, 0, 0, 1], port).into())
    };
    Arc::new(draft.build().unwrap())
}

fn declare(choice: Choice) -> DeclaredServer {
    let spec = build_spec(choice, None);
    DeclaredServer {
        address: spec.target,
        tag: NonZeroU32::new(choice.1).unwrap(),
        tenant: "acme".into(),
        checks: spec.id().into(),
        specs: vec![(spec, None)],
    }
}

/// Returns up to three origins, which are all in a tenant's file or all in the operator's.
fn draw_origins(rng: &mut Rng, is_tenant: bool) -> Origins {
    let mut origins = Origins::default();
    for _ in 0..rng.random_below(4) {
        let spec = build_spec(draw_choice(rng), NonZeroU32::new(is_tenant.into()));
        let name = format!("p{}/{}", rng.random_below(3), spec.target);
        if !origins.names.contains_key(&*name) {
            let refusal = Refusal {
                reason: Unmeasured::Denied,
                because: "the address is private".into(),
            };
            (origins.refused).extend(is_tenant.then(|| (spec.id(), refusal)));
            origins.names.insert(name.into(), spec.id().into());
            origins.checks.insert(spec.id(), spec);
        }
    }
    origins
}

fn draw_choice(rng: &mut Rng) -> Choice {
    (
        1 + rng.random_below(2) as u16,
        1 + rng.random_below(3) as u32,
    )
}

#[test]
fn every_worker_reads_its_own_check_unless_the_operator_defines_the_name() {
    for is_tenant in [false, true] {
        let mut rng = Rng::from_seed([7; 32]);
        let mut now = Time::ZERO;
        let node = Node::new(
            NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into()),
            now,
        );
        let home = HeapStorage::new();
        let table = Writer::open_in(home.clone(), &WriterOptions::new(node.actor(), "me"), 1);
        let mut host = Host::new(node, "me", table.unwrap());
        let (mut origins, mut pools) = (Origins::default(), [const { Vec::new() }; 2]);
        host.configure_origins(now, &OriginChange::between(None, &origins));
        for _ in 0..3_000 {
            if rng.random_below(3) == 0 {
                let next = draw_origins(&mut rng, is_tenant);
                host.configure_origins(now, &OriginChange::between(Some(&origins), &next));
                origins = next;
            } else {
                let (index, count) = (rng.random_below(2), rng.random_below(4));
                pools[index] = Vec::from_iter((0..count).map(|_| declare(draw_choice(&mut rng))));
                let pool = DeclaredPool {
                    name: format!("p{index}").into(),
                    servers: pools[index].clone(),
                    is_prompt: true,
                };
                host.declare_pools(now, &[pool]);
            }
            while host.poll_output().is_some() {}
            let catalogue = host.catalogue();
            let mut declared = BTreeSet::new();
            for (pool, server) in
                (0..2).flat_map(|it| pools[it].iter().map(move |server| (it, server)))
            {
                let pool = format!("p{pool}");
                let name = EntryName::new(&pool, server.address);
                let written = origins.names.get(&*name.to_string()).filter(|_| !is_tenant);
                let tagged = catalogue.checks_of(&name.tagged(server.tag));
                let read = tagged.or(catalogue.checks_of(&name.to_string()));
                assert_eq!(read, written.or(Some(&server.checks)));
                declared.extend(server.checks.ids().iter().filter(|_| written.is_none()));
            }
            let all = BTreeSet::from_iter(declared.iter().copied().chain(origins.checks.keys()));
            assert_eq!(catalogue.check_count(), all.len());
            for id in all {
                let is_written = origins.checks.contains_key(id);
                let is_denied = is_tenant && !declared.contains(id);
                assert_eq!(catalogue.refusal(*id).is_some(), is_denied);
                assert_eq!(host.node().check_meta(*id).is_none(), is_denied);
                assert_eq!(host.node().is_announced(*id), !is_written);
            }
        }
        now += DECLARED_VERDICT_MEMORY;
        host.handle(now, Input::Tick);
        let reader = HeapReader::open(&home).unwrap();
        assert_eq!(
            Stat::compute(&reader.view(), 0).live as usize,
            host.catalogue().origin_count()
        );
    }
}
