//! Finds the servers that cannot be avoided early, for the reasons that all proxies share.

use std::collections::HashMap;
use std::net::IpAddr;

use crate::converted::Converted;

pub(super) const HASHING: &str = "the pool's hashing is not consistent";

impl Converted {
    /// Records the obstacle of each backup, and of each server that is alone in its pool.
    pub(super) fn find_avoidance_obstacles(&mut self) {
        let mut primaries = HashMap::<String, usize>::new();
        for server in self.origins.iter().map(|origin| &origin.server) {
            let is_many = server.has_several_addresses
                && server
                    .host
                    .trim_matches(['[', ']'])
                    .parse::<IpAddr>()
                    .is_err();
            *primaries.entry(server.pool.clone()).or_default() +=
                usize::from(!server.is_backup && !server.is_disabled) * (1 + usize::from(is_many));
        }
        for server in self.origins.iter_mut().map(|origin| &mut origin.server) {
            server.avoidance_obstacle = match server.avoidance_obstacle.or(server.obstacle) {
                None if server.is_backup => Some("the server is a backup"),
                None if primaries[&server.pool] < 2 => Some("the pool has only one primary server"),
                obstacle => obstacle,
            };
        }
    }

    /// Sets the key `avoid` of every origin: to `true`, unless its server has an obstacle.
    pub fn enable_avoidance(&mut self) {
        for origin in &mut self.origins {
            origin
                .keys
                .set("avoid", origin.server.avoidance_obstacle.is_none());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Input, Program};

    /// Returns whether the first server in `text` can be avoided.
    fn can_avoid(program: Program, text: &str) -> bool {
        let converted = Input::from_text(Path::new("-"), text)
            .convert(program)
            .unwrap();
        converted.origins[0].server.avoidance_obstacle.is_none()
    }

    #[test]
    fn haproxy_needs_two_primaries_consistent_hashing_and_no_count_of_its_servers() {
        for (before, after, expected) in [
            ("", "", true),
            ("", " backup", false),
            ("", "\n balance uri", false),
            ("defaults\n balance hdr(host)\n", "", false),
            ("defaults\n balance source\n", "\n balance random(2)", true),
            ("defaults\n hash-type consistent\n", "\n balance uri", true),
            ("", "\n acl few nbsrv lt 2", false),
            (
                "",
                "\nfrontend f\n monitor fail if { nbsrv(shop) lt 2 }",
                false,
            ),
            (
                "frontend f\n monitor fail if { nbsrv(other) lt 2 }\n",
                "",
                true,
            ),
            ("frontend f\n acl few var(txn.pool),nbsrv lt 2\n", "", false),
            (
                "",
                "\nbackend other\n server a 192.0.2.1:81 track shop/a",
                false,
            ),
        ] {
            let text = format!(
                "{before}backend shop\n server a 192.0.2.1:80 check\n server b 192.0.2.2:80 check{after}\n"
            );
            assert_eq!(can_avoid(Program::Haproxy, &text), expected, "{text}");
        }
    }

    #[test]
    fn nginx_needs_two_primaries_and_no_affinity_that_would_break() {
        for (rest, expected) in [
            (";", true),
            (" backup;", false),
            ("; ip_hash;", false),
            ("; hash $uri;", false),
            ("; hash $uri consistent;", true),
            ("; sticky cookie id;", false),
        ] {
            let text = format!("upstream shop {{ server 192.0.2.1; server 192.0.2.2{rest} }}");
            assert_eq!(can_avoid(Program::Nginx, &text), expected, "{text}");
        }
        assert!(can_avoid(
            Program::Nginx,
            "upstream shop { server shop.example; }"
        ));
    }

    #[test]
    fn envoy_needs_a_single_priority() {
        let text = "
static_resources:
  clusters:
  - name: shop
    health_checks: [{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, tcp_health_check: {}}]
    load_assignment:
      endpoints:
      - lb_endpoints: [{endpoint: {address: {socket_address: {address: 192.0.2.1, port_value: 80}}}}]
      - lb_endpoints: [{endpoint: {address: {socket_address: {address: 192.0.2.2, port_value: 80}}}}]
        priority:";
        assert!(can_avoid(Program::Envoy, &format!("{text} 0")));
        assert!(!can_avoid(Program::Envoy, &format!("{text} 1")));
        let aggregate = "  - {name: all, cluster_type: {typed_config: {clusters: [shop]}}}";
        assert!(!can_avoid(
            Program::Envoy,
            &format!("{text} 0\n{aggregate}")
        ));
    }

    #[test]
    fn varnish_needs_a_pool_and_a_director_that_spreads_the_load() {
        let both = "d.add_backend(p.wrap(a)); d.add_backend(p.wrap(b));";
        for (director, members, expected) in [
            ("round_robin", both, true),
            ("shard", both, true),
            ("fallback", both, false),
            ("hash", both, false),
            ("round_robin", "d.add_backend(p.wrap(a));", false),
            ("round_robin", "d.add_backend(a); d.add_backend(b);", false),
        ] {
            let text = format!(
                "vcl 4.1; probe default {{}} backend a {{ .host = \"192.0.2.1\"; }} backend b {{ .host = \"192.0.2.2\"; }} \
                 sub vcl_init {{ new p = watchfire.pool(); new d = directors.{director}(); {members} }}"
            );
            assert_eq!(can_avoid(Program::Varnish, &text), expected, "{text}");
        }
    }
}
