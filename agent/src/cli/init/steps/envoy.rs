//! The steps for Envoy, whose module replaces the health check of each cluster.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::path::Path;

use watchfire_convert::{EnvoyCluster, Program};

use super::change::{Change, Load};
use super::modules::{build_with_kit, install_packages};
use super::{
    Edit, Host, Import, Phase, Step, add_drop_in, explain_manual_step, format_command,
    grant_access, quote_path,
};

const USER: &str = "envoy";
/// The factor with which half of a cluster's hosts receive all of its requests.
const OVERPROVISIONING: u64 = 200;
const MODULES_DIR: &str = "/usr/lib/envoy";
const SEARCH_PATH: &str = "ENVOY_DYNAMIC_MODULES_SEARCH_PATH=/usr/lib/envoy";

const HEALTH_CHECK: &str = r#"health_checks:
- timeout: 3600s
  interval: 0.02s
  no_traffic_interval: 0.02s
  healthy_threshold: 1
  unhealthy_threshold: 1
  custom_health_check:
    name: envoy.health_checkers.dynamic_modules
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.health_checkers.dynamic_modules.v3.DynamicModuleHealthCheck
      dynamic_module_config: {name: watchfire}
      health_checker_name: watchfire
      health_checker_config:
        "@type": type.googleapis.com/google.protobuf.Struct
"#;

pub(super) const LOGGER: &str = r#"upstream_log:
- name: envoy.access_loggers.dynamic_modules
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.dynamic_modules.v3.DynamicModuleAccessLog
    dynamic_module_config: {name: watchfire}
    logger_name: watchfire
"#;

/// `main` is the file that `watchfire init` has read, unless that was a pipe.
pub(super) fn plan(
    import: &Import,
    avoids: bool,
    main: Option<&Path>,
    host: &dyn Host,
) -> Vec<Step> {
    let clusters = list_clusters(import).filter(|(cluster, _)| !cluster.uses_module);
    let edits = Vec::from_iter(clusters.map(|(cluster, is_announced)| Edit {
        target: "cluster",
        name: cluster.name.clone(),
        lines: cluster_lines(cluster, is_announced),
    }));
    if edits.is_empty() {
        return Vec::new();
    }
    let setup = &import.setup;
    let known = main
        .zip(setup.verified_program())
        .zip(setup.unit.as_deref());
    let mut steps = vec![match known {
        Some(((file, program), unit)) => prepare(import, file, program, unit, host),
        None => {
            let text = format!(
                "Install the module, set {SEARCH_PATH} for Envoy, and add Envoy's user to the group \
                 watchfire-readers. After the following edits, test the configuration with `envoy --mode \
                 validate`, and restart Envoy. {}",
                explain_manual_step(setup, main.is_some())
            );
            Step::new(Phase::Steering, text, [])
        }
    }];

    let text = "Replace these fields in each cluster. Do not keep a second health check beside the module, \
                because Envoy 1.40 can then crash.";
    steps.push(Step {
        edits,
        ..Step::new(Phase::Steering, text, [])
    });
    if avoids {
        steps.extend(raise_overprovisioning(import));
    }
    let text = "To report failed requests, add this to the `typed_config` of each router filter.";
    let (text, lines) = (text.to_owned(), LOGGER.to_owned());
    steps.push(Step::manual(Phase::Steering, text, "router", lines));

    // Only a bootstrap file can be validated. Envoy itself rejects an invalid CDS file.
    if let Some(((file, program), unit)) = known.filter(|_| import.converted.is_bootstrap) {
        let file = quote_path(file);
        let directory = setup.directory.as_deref().map(quote_path);
        let directory = directory.map_or_else(String::new, |path| format!("env -C {path} "));
        let arguments = ["--mode", "validate", "-c"];
        let envoy = format_command(program, &arguments, setup.master.as_ref());
        let test = format!("{directory}{SEARCH_PATH} {envoy} {file}");
        let mut change = Change::new(setup);
        change.add_undo(format!(
            "cp {file} {file}.rejected; cp {file}.before-watchfire {file}"
        ));
        let text = "Restart Envoy, which closes its connections. After a failure, the command restores the \
                    copy, and keeps your edit with the suffix .rejected.";
        let commands = change.finish(&test, &Load::restart(unit, setup.pid.is_some()));
        steps.push(Step::new(Phase::Steering, text, commands));
    }
    steps
}

/// Returns the step that lets the `program` in `unit` load the module, and copies its `file`.
fn prepare(import: &Import, file: &Path, program: &Path, unit: &str, host: &dyn Host) -> Step {
    let setup = &import.setup;
    let mut commands = if host.has_file(&format!("{MODULES_DIR}/libwatchfire.so")) {
        Vec::new()
    } else if setup.has_package {
        vec![install_packages(&["envoy-mod-watchfire"])]
    } else {
        let output = Some(Path::new(MODULES_DIR));
        build_with_kit(Program::Envoy, program, output, setup, host)
    };
    commands.extend(grant_access(setup.user.as_deref().unwrap_or(USER), host));
    let settings = [format!("Environment={SEARCH_PATH}")];
    commands.extend(add_drop_in(unit, "watchfire-module", &settings));
    commands.push("systemctl daemon-reload".to_owned());
    commands.push(format!("cp {0} {0}.before-watchfire", quote_path(file)));
    let mut text =
        "Prepare Envoy's unit and its user for the module, and keep a copy of the configuration."
            .to_owned();
    if !import.converted.is_bootstrap {
        text +=
            " Then test Envoy's bootstrap file with `envoy --mode validate`, and restart Envoy.";
    }
    Step::new(Phase::Steering, text, commands)
}

/// Returns the step that keeps Envoy from sending requests to an avoided host, if a cluster needs it.
fn raise_overprovisioning(import: &Import) -> Option<Step> {
    let servers = import.converted.origins.iter().map(|origin| &origin.server);
    let avoiding: HashSet<_> = servers
        .filter(|server| server.avoidance_obstacle.is_none())
        .map(|server| &server.pool)
        .collect();
    let clusters = list_clusters(import)
        .map(|(cluster, _)| cluster)
        .filter(|cluster| {
            // The factor would disable a higher panic threshold of Envoy's own.
            let keeps_panic = !cluster.has_complex_panic || cluster.panic_percent <= 50;
            avoiding.contains(&cluster.name)
                && keeps_panic
                && cluster.overprovisioning_factor < Some(OVERPROVISIONING)
        });
    let edits = Vec::from_iter(clusters.map(|cluster| Edit {
        target: "load_assignment",
        name: cluster.name.clone(),
        lines: format!("policy: {{overprovisioning_factor: {OVERPROVISIONING}}}\n"),
    }));
    if edits.is_empty() {
        return None;
    }
    let text = "Set this field in the `load_assignment` of each cluster with early avoidance. Otherwise, an \
                avoided host still receives some requests.";
    Some(Step {
        edits,
        ..Step::new(Phase::Steering, text, [])
    })
}

/// Returns the lines for the first cluster that has an origin.
pub(super) fn first_cluster_lines(import: &Import) -> String {
    let example = EnvoyCluster {
        name: "NAME".to_owned(),
        panic_percent: 50,
        ..EnvoyCluster::default()
    };
    let (cluster, is_announced) = list_clusters(import).next().unwrap_or((&example, false));
    cluster_lines(cluster, is_announced)
}

/// Returns each cluster that has an origin, and whether the module announces its hosts.
fn list_clusters(import: &Import) -> impl Iterator<Item = (&EnvoyCluster, bool)> {
    let mut is_announced = HashMap::<&str, bool>::new();
    for origin in &import.converted.origins {
        *is_announced
            .entry(&origin.server.pool)
            .or_insert(!import.is_snapshot) &= !origin.server.hides_addresses;
    }
    let clusters = import.converted.layout.clusters.iter();
    clusters.filter_map(move |cluster| Some((cluster, *is_announced.get(cluster.name.as_str())?)))
}

/// Returns the fields that make `cluster` use the module. Envoy uses the last of two equal keys, so
/// each field repeats the cluster's other settings, and the lines can also be appended.
fn cluster_lines(cluster: &EnvoyCluster, is_announced: bool) -> String {
    let mut lines = String::new();
    let mut settings = format!(
        "cluster: {}, hold_seconds: 30, new_host_wait_seconds: 15",
        serde_json::Value::from(cluster.name.as_str())
    );
    // The module's panic mode spares drained origins, but it can only count the verdicts.
    // It also reports Down hosts as healthy, which would keep Envoy from dropping a removed one.
    let envoy_percent = if cluster.has_complex_panic || cluster.panic_percent == 0 || is_announced {
        settings += ", at_least: 0";
        cluster.panic_percent
    } else {
        let _ = write!(settings, ", share_percent: {}", cluster.panic_percent);
        0
    };
    // A cluster without panic mode may select a role, so its Down hosts must stay out without an agent.
    if cluster.panic_percent == 0 {
        settings += ", when_stale: static";
    } else if envoy_percent > 0 {
        settings += ", has_envoy_panic: true";
        if cluster.backups > 0 {
            let _ = write!(settings, ", backups: {}", cluster.backups);
        }
    }
    // Only announced hosts may stay after DNS has removed them, because nothing checks the others.
    if is_announced {
        settings += ", keeps_removed_hosts: true";
    } else {
        lines += "ignore_health_on_host_removal: true\n";
    }
    let _ = write!(
        lines,
        "common_lb_config:\n  update_merge_window: 0s\n  healthy_panic_threshold: {{value: {envoy_percent}}}\n"
    );
    for field in &cluster.load_balancing {
        let _ = writeln!(lines, "  {field}");
    }
    if let Some(fields) = &cluster.outlier_detection {
        let fields = String::from_iter(fields.iter().map(|field| format!("{field}, ")));
        let _ = writeln!(
            lines,
            "outlier_detection: {{{fields}successful_active_health_check_uneject_host: false}}"
        );
    }
    let event_log = String::from_iter(cluster.event_log.iter().map(|field| format!("  {field}\n")));
    format!("{lines}{HEALTH_CHECK}        value: {{{settings}}}\n{event_log}")
}
