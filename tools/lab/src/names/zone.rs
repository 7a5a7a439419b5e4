//! The DNS zone of the origins, and how each origin is addressed.

use std::fmt::Write as _;
use std::net::IpAddr;

use anyhow::{Result, bail};
use serde::Deserialize;

use crate::net::{self, ORIGIN_PORT, ORIGIN_TLS_PORT};
use crate::values::Length;

/// The domain that holds the names of all origins.
pub(crate) const DOMAIN: &str = "origins.example";

/// The `[pop.names]` table of a scenario, which gives the origins DNS names instead of addresses.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedOrigins {
    /// The DNS record types that the origins use in rotation.
    forms: Vec<NameForm>,
    /// The TTL of all records and of negative answers.
    pub(crate) ttl: Length,
    /// The percentage of origins that are checked over HTTPS. It applies separately to each record
    /// type in `forms`.
    #[serde(default)]
    https_percent: usize,
}

/// The DNS records through which an origin's name resolves to its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum NameForm {
    /// An A record.
    A,
    /// An AAAA record and no A record, so that the origin is probed over IPv6.
    Aaaa,
    /// A CNAME record whose target has an A record.
    Cname,
    /// An SRV record whose target has an A record.
    Srv,
    /// An A and an AAAA record, both of which are checked with `addresses = "each"`.
    Each,
}

/// Returns whether `index` is among the `percent` percent of all indices that are evenly spaced.
pub(crate) const fn is_in_percentage(index: usize, percent: usize) -> bool {
    (index + 1) * percent / 100 > index * percent / 100
}

impl NamedOrigins {
    /// Rejects an empty `forms` list, an invalid `ttl` and an `https_percent` above 100.
    pub(crate) fn validate(&self) -> Result<()> {
        if self.forms.is_empty() {
            bail!("pop.names.forms is empty: list some of \"a\", \"aaaa\", \"cname\" and \"srv\"");
        }
        if self.ttl.0.is_zero() || self.ttl.0.subsec_nanos() != 0 {
            bail!(
                "pop.names.ttl is {}: use a whole number of seconds, at least 1s",
                self.ttl
            );
        }
        if self.https_percent > 100 {
            bail!(
                "pop.names.https_percent is {}: use 0 to 100",
                self.https_percent
            );
        }
        Ok(())
    }

    fn name_form(&self, origin: usize) -> NameForm {
        self.forms[origin % self.forms.len()]
    }

    /// Returns whether `origin` is checked over HTTPS. HTTPS origins are spread evenly, so that a
    /// range of origin indices contains every combination of DNS record type and protocol.
    pub(crate) fn uses_https(&self, origin: usize) -> bool {
        is_in_percentage(origin / self.forms.len(), self.https_percent)
    }

    /// Returns the first IP address that the name of `origin` resolves to.
    pub(crate) fn ip_address(&self, origin: usize) -> IpAddr {
        let address = net::origin_address(origin);
        match self.name_form(origin) {
            NameForm::Aaaa => net::to_lab_ipv6(address).into(),
            NameForm::A | NameForm::Cname | NameForm::Srv | NameForm::Each => address.into(),
        }
    }

    /// Returns whether every address of `origin` has a check of its own.
    pub(crate) fn checks_each_address(&self, origin: usize) -> bool {
        self.name_form(origin) == NameForm::Each
    }

    /// Returns the port of `origin` and the SRV service name of its protocol.
    fn port_and_srv_service(&self, origin: usize) -> (u16, &'static str) {
        if self.uses_https(origin) {
            (ORIGIN_TLS_PORT, "_https._tcp")
        } else {
            (ORIGIN_PORT, "_http._tcp")
        }
    }

    /// Returns the `address` of `origin` in an origins file.
    pub(crate) fn configured_address(&self, origin: usize) -> String {
        let (port, service) = self.port_and_srv_service(origin);
        match self.name_form(origin) {
            NameForm::Srv => format!("srv:{service}.o{origin}.{DOMAIN}"),
            _ => format!("o{origin}.{DOMAIN}:{port}"),
        }
    }

    /// Returns the zone file for the first `origins` origins.
    pub(crate) fn zone_file(&self, origins: usize) -> String {
        let ttl = self.ttl.0.as_secs();
        let mut text = format!(
            "$ORIGIN {DOMAIN}.\n$TTL {ttl}\n@ SOA ns hostmaster 1 3600 600 86400 {ttl}\n\
             @ NS ns\nns A 127.0.0.1\n"
        );
        for origin in 0..origins {
            let address = self.ip_address(origin);
            let (port, service) = self.port_and_srv_service(origin);
            let _ = match self.name_form(origin) {
                NameForm::A => writeln!(text, "o{origin} A {address}"),
                NameForm::Aaaa => writeln!(text, "o{origin} AAAA {address}"),
                NameForm::Each => {
                    let second = net::to_lab_ipv6(net::origin_address(origin));
                    writeln!(text, "o{origin} A {address}\no{origin} AAAA {second}")
                }
                NameForm::Cname => {
                    writeln!(text, "o{origin} CNAME h{origin}\nh{origin} A {address}")
                }
                NameForm::Srv => writeln!(
                    text,
                    "{service}.o{origin} SRV 0 0 {port} h{origin}\nh{origin} A {address}"
                ),
            };
        }
        text
    }
}

/// Returns the origin that the fully qualified, lowercase `name` belongs to.
pub(crate) fn origin_of_name(name: &str) -> Option<usize> {
    let labels = name.strip_suffix('.')?.strip_suffix(DOMAIN)?;
    let host = labels.strip_suffix('.')?.rsplit('.').next()?;
    host.strip_prefix(['o', 'h'])?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names_with_all_forms() -> NamedOrigins {
        let text = "forms = ['a', 'aaaa', 'cname', 'srv']\nttl = '30s'\nhttps_percent = 50";
        toml::from_str(text).unwrap()
    }

    #[test]
    fn eight_consecutive_origins_cover_each_form_with_and_without_https() {
        let names = names_with_all_forms();
        let addresses: Vec<_> = (0..8).map(|it| names.configured_address(it)).collect();
        assert_eq!(
            addresses,
            [
                "o0.origins.example:8080",
                "o1.origins.example:8080",
                "o2.origins.example:8080",
                "srv:_http._tcp.o3.origins.example",
                "o4.origins.example:8443",
                "o5.origins.example:8443",
                "o6.origins.example:8443",
                "srv:_https._tcp.o7.origins.example",
            ]
        );
        assert_eq!((0..2_000).filter(|&it| names.uses_https(it)).count(), 1_000);
    }

    #[test]
    fn the_zone_has_each_form_and_a_ttl_for_negative_answers() {
        let zone = names_with_all_forms().zone_file(4);
        assert!(zone.contains("$TTL 30\n@ SOA ns hostmaster 1 3600 600 86400 30\n"));
        let records = "o0 A 10.80.0.1\no1 AAAA fd00:50:1::1\no2 CNAME h2\nh2 A 10.80.2.1\n\
                       _http._tcp.o3 SRV 0 0 8080 h3\nh3 A 10.80.3.1\n";
        assert!(zone.ends_with(records), "{zone}");
    }

    #[test]
    fn services_and_targets_belong_to_their_origin() {
        assert_eq!(origin_of_name("o12.origins.example."), Some(12));
        assert_eq!(origin_of_name("h7.origins.example."), Some(7));
        assert_eq!(origin_of_name("_https._tcp.o7.origins.example."), Some(7));
        assert_eq!(origin_of_name("o12.origins.example.corp.example."), None);
        assert_eq!(origin_of_name("ns.origins.example."), None);
    }
}
