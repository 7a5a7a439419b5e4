//! Shows how a proxy written in Rust consults the table before it sends a request.
//!
//! `cargo run -p watchfire-table --example reader -- TABLE NAME...`

use std::error::Error;
use std::path::Path;

use watchfire_table::{PoolRule, Reader, StalePolicy, Usage, monotonic_ns};

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let path = args.next().ok_or("usage: reader TABLE NAME...")?;
    let names: Vec<_> = args.collect();
    // Open one handle for the whole process, and share it between threads by reference. A proxy
    // that can start before its agent should use a `LazyReader`.
    let table = Reader::open(Path::new(&path))?;
    // A proxy reads the clock once per request or once per iteration of its event loop.
    let now_ns = monotonic_ns();
    for name in &names {
        let usage = table.usage(name.as_bytes(), now_ns, StalePolicy::default());
        println!("{name}: {}", usage.as_str());
        let found = table.get(name.as_bytes(), now_ns);
        if let Some(entry) = found.entry() {
            let owner = entry.owner.and_then(|owner| table.owner_name(owner));
            println!(
                "  {} because {} (reported by {})",
                entry.verdict,
                entry.reason.words(),
                owner.as_deref().unwrap_or("an unknown member"),
            );
        }
        if !found.freshness().fresh {
            println!("  the table is stale: this is the last verdict that the agent wrote");
        }
    }
    // Evaluate the same names as one pool, of which half must be usable.
    let rule = PoolRule {
        share_percent: 50,
        ..PoolRule::default()
    };
    let pool: Vec<_> = names.iter().map(String::as_bytes).collect();
    let mut usages = vec![Usage::default(); pool.len()];
    if table.pool(&pool, now_ns, &rule, &mut usages) {
        println!(
            "panic mode: too few origins are usable, so the pool also uses origins that are Down"
        );
    }
    Ok(())
}
