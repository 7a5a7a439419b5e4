//! Measures the load that the POP puts on its resolver.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};

use anyhow::{Context as _, Result};

use crate::analysis::queries::QueryTally;
use crate::lab::Lab;
use crate::{clock, procs};

/// Counts the queries that the resolver logs during the next `ttls` TTLs.
pub(super) fn measure_dns_queries(lab: &mut Lab, name: &str, ttls: u32) -> Result<()> {
    let (resolver, names) = (lab.resolver.as_ref())
        .zip(lab.scenario.pop.names.as_ref())
        .context("the step `queries` needs [pop.names]")?;
    let (pid, ttl) = (resolver.pid(), names.ttl.0);
    let mut log = File::open(resolver.log_path()).context("failed to open the resolver's log")?;
    lab.log(format!("{name}: counting queries for {:?}", ttl * ttls));

    let first_byte = log.seek(SeekFrom::End(0))?;
    let (from, cpu_before) = (clock::now(), procs::cpu_ns(pid));
    lab.sleep(ttl * ttls)?;
    let bytes = log.metadata()?.len() - first_byte;
    let seconds = clock::seconds(clock::now() - from);
    if let Some((before, after)) = cpu_before.zip(procs::cpu_ns(pid)) {
        let percent = (after - before) as f64 / 1e9 / seconds * 100.0;
        lab.record_metric(name, "unbound_percent", percent);
    }

    let mut tally = QueryTally::default();
    for line in BufReader::new(log.take(bytes)).lines() {
        tally.count_log_line(&line?);
    }
    let unqueried = lab
        .scenario
        .pop
        .checks
        .saturating_sub(tally.queried_origin_count());
    lab.record_metric(name, "per_s", tally.total_queries() as f64 / seconds);
    lab.record_metric(name, "foreign", tally.foreign as f64);
    lab.record_metric(name, "unqueried_origins", unqueried as f64);
    let by_type = tally.queries_per_name_and_ttl(seconds / ttl.as_secs_f64());
    for (kind, mean) in &by_type {
        lab.record_metric(name, &format!("per_name_and_ttl.{kind}"), *mean);
        lab.log(format!("{name}: {mean:.2} per name and TTL of type {kind}"));
    }
    if let Some(worst) = by_type.iter().map(|(_, mean)| *mean).reduce(f64::max) {
        lab.record_metric(name, "per_name_and_ttl.worst", worst);
    }
    Ok(())
}
