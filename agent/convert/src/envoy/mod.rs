//! Converts Envoy's active health checks. Each endpoint of a cluster that has a health check
//! becomes an origin named `CLUSTER/ADDRESS:PORT`. If the only endpoint is a host name whose
//! addresses are checked separately, the origin is named `CLUSTER`.

mod balancing;
mod budget;
mod check;
mod cluster;
mod field;
mod http;
pub(super) mod json;
mod layout;
mod protocol;
mod resources;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod tree;

use std::collections::HashSet;
use std::rc::Rc;

use crate::converted::Converted;
use crate::options::Checks;
use crate::remark::ConvertError;
use budget::Budget;
use field::{Field, Scope};
use resources::Resources;

/// Converts a bootstrap file, an xDS resource file or a configuration dump.
pub(super) fn read(text: &str, checks: Checks) -> Result<Converted, ConvertError> {
    let budget = Rc::new(Budget::new(text.len()));
    let document = tree::parse(text, &budget)?;
    let mut out = Converted::default();
    out.findings.extend(document.trailing);
    // This scope is never finished, because the rest of a file has no effect on health checks.
    let untracked = Scope::new(&budget);
    let resources = Resources::find(untracked.root(&document.root), &mut out);
    budget.check(document.root.line)?;
    out.layout.is_envoy_dump = resources.is_dump;
    if resources.clusters.is_empty() {
        return Err(ConvertError::new(
            document.root.line,
            "the file contains no cluster",
            "use a file with static_resources.clusters, or the output of \
             /config_dump?include_eds from Envoy's admin interface",
        ));
    }
    let members: HashSet<_> = (resources.clusters.iter())
        .filter_map(|cluster| cluster.at(&["cluster_type", "typed_config"]))
        .flat_map(|aggregate| aggregate.list("clusters"))
        .filter_map(Field::as_text)
        .collect();
    for &cluster in &resources.clusters {
        let is_member = cluster.text("name").is_some_and(|it| members.contains(it));
        cluster::convert(cluster, &resources, &budget, checks, is_member, &mut out)?;
        budget.check(cluster.line)?;
    }
    Ok(out)
}
