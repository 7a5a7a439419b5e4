//! Finds the clusters in a file, and the other resources that they refer to.

use std::collections::{HashMap, HashSet};

use super::field::Field;
use crate::converted::Converted;

#[derive(Default)]
pub(super) struct Resources<'a> {
    pub(super) clusters: Vec<Field<'a>>,
    /// The `ClusterLoadAssignment`s of endpoint discovery (EDS), by service name.
    pub(super) assignments: HashMap<&'a str, Field<'a>>,
    pub(super) secrets: HashMap<&'a str, Field<'a>>,
    /// The `upstream_bind_config` for clusters that have none.
    pub(super) bind_config: Option<Field<'a>>,
    /// Whether the input is the `/config_dump` output of a running Envoy.
    pub(super) is_dump: bool,
}

impl<'a> Resources<'a> {
    pub(super) fn find(root: Field<'a>, out: &mut Converted) -> Self {
        let mut resources = Self::default();
        for root in root.items() {
            resources.add_bootstrap(root);
            resources.clusters.extend(root.list("clusters"));
            resources.add_resource(root);
            for resource in root.list("resources") {
                resources.add_resource(resource.get("resource").unwrap_or(resource));
            }
            resources.add_dump(&root.list("configs"));
            let dynamic = [
                root.at(&["dynamic_resources", "cds_config"]),
                root.get("hds_config"),
            ];
            for Field { line, name, .. } in dynamic.into_iter().flatten() {
                out.remark(
                    line,
                    format!("the clusters that {name} supplies are not in this file"),
                    "convert the output of /config_dump?include_eds from Envoy's admin interface \
                     instead",
                );
            }
        }
        for cluster in &mut resources.clusters {
            cluster.name = "the cluster";
        }
        resources
    }

    fn add_bootstrap(&mut self, bootstrap: Field<'a>) {
        let bind_config = bootstrap.at(&["cluster_manager", "upstream_bind_config"]);
        self.bind_config = bind_config.or(self.bind_config);
        if let Some(resources) = bootstrap.get("static_resources") {
            self.clusters.extend(resources.list("clusters"));
            for secret in resources.list("secrets") {
                self.secrets
                    .extend(secret.text("name").map(|it| (it, secret)));
            }
        }
    }

    /// Adds `resource` if it is an xDS cluster or endpoint assignment. If it has no `@type`, the
    /// type is inferred from its fields.
    fn add_resource(&mut self, resource: Field<'a>) {
        let kind = resource.type_name();
        let has = |name| kind.is_none() && resource.get(name).is_some();
        if kind == Some("Cluster") || has("health_checks") || has("load_assignment") {
            self.clusters.push(resource);
        } else if kind == Some("ClusterLoadAssignment") || has("endpoints") {
            let name = resource.text("cluster_name");
            self.assignments.extend(name.map(|name| (name, resource)));
        }
    }

    /// Adds the resources in the `sections` of Envoy's `/config_dump` output. If the dump was
    /// requested with `?resource=`, each section is a single resource.
    fn add_dump(&mut self, sections: &[Field<'a>]) {
        if sections.is_empty() {
            return;
        }
        self.is_dump = true;
        let mut members = sections.to_vec();
        for list in [
            "static_clusters",
            "dynamic_active_clusters",
            "dynamic_warming_clusters",
            "static_endpoint_configs",
            "dynamic_endpoint_configs",
        ] {
            members.extend(sections.iter().flat_map(|section| section.list(list)));
        }
        for member in members {
            self.clusters.extend(member.get("cluster"));
            if let Some(bootstrap) = member.get("bootstrap") {
                self.add_bootstrap(bootstrap);
            }
            if let Some(assignment) = member.get("endpoint_config") {
                let name = assignment.text("cluster_name");
                self.assignments.extend(name.map(|name| (name, assignment)));
            }
        }
        // A dump repeats the clusters of the bootstrap, and a cluster that is being updated.
        let mut names = HashSet::new();
        self.clusters.retain(|it| names.insert(it.text("name")));
    }
}
