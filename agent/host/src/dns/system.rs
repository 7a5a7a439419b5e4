//! Parsers for resolv.conf(5) and hosts(5). Like glibc's parsers, they never fail, and skip any
//! input that they do not recognise.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The largest value of `ndots`. Larger values are reduced to it, as in glibc.
const NDOTS_MAX: usize = 15;

/// The longest DNS name, in bytes. Longer search candidates are skipped.
const NAME_BYTES: usize = 253;

/// The settings of resolv.conf that affect the result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers in order, each with its zone ID if the address is link-local.
    pub nameservers: Vec<(IpAddr, Option<String>)>,
    /// The search list, without trailing dots. An empty entry stands for the root.
    pub search: Vec<String>,
    /// The `ndots` option. A name with at least this many dots is tried as written before the
    /// search list.
    pub ndots: usize,
    /// Whether DNS queries use TCP instead of UDP (`options use-vc`).
    pub use_tcp: bool,
    /// Whether AAAA queries are disabled (`options no-aaaa`).
    pub no_aaaa: bool,
    /// Whether a name without a dot is tried only with a search domain appended (`options
    /// no-tld-query`).
    pub no_tld_query: bool,
}

impl Default for ResolvConf {
    fn default() -> Self {
        Self::parse("", "")
    }
}

impl ResolvConf {
    /// Parses `text` as a resolv.conf file. Without a `search` or `domain` line, the domain of
    /// `host_name` is searched. Without a valid `nameserver` line, the local host is queried.
    #[must_use]
    pub fn parse(text: &str, host_name: &str) -> Self {
        let mut conf = Self {
            nameservers: Vec::new(),
            search: normalize_domains(host_name.split_once('.').map(|(_, domain)| domain)),
            ndots: 1,
            use_tcp: false,
            no_aaaa: false,
            no_tld_query: false,
        };
        for line in text.lines() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = line.split_whitespace().peekable();
            let (Some(keyword), Some(&value)) = (words.next(), words.peek()) else {
                continue;
            };
            match keyword {
                "nameserver" => conf.nameservers.extend(parse_server(value)),
                "domain" => conf.search = normalize_domains([value]),
                "search" => conf.search = normalize_domains(words),
                "options" => words.for_each(|option| conf.set_option(option)),
                _ => {}
            }
        }
        if conf.nameservers.is_empty() {
            conf.nameservers.push((Ipv4Addr::LOCALHOST.into(), None));
        }
        conf
    }

    fn set_option(&mut self, option: &str) {
        match option {
            "use-vc" => self.use_tcp = true,
            "no-aaaa" => self.no_aaaa = true,
            "no-tld-query" | "no_tld_query" => self.no_tld_query = true,
            _ => {}
        }
        if let Some(value) = option.strip_prefix("ndots:") {
            let digits = value.chars().map_while(|digit| digit.to_digit(10));
            self.ndots = digits.fold(0, |sum, digit| (sum * 10 + digit as usize).min(NDOTS_MAX));
        }
    }

    /// Returns the fully qualified names to try for `name`, in glibc's order.
    pub(super) fn search_candidates(&self, name: &str) -> Vec<Arc<str>> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.into()];
        }
        let dots = name.matches('.').count();
        let first = (dots >= self.ndots).then_some("");
        let skips_tld = dots == 0 && self.no_tld_query && !self.search.is_empty();
        let last = (!skips_tld).then_some("");
        let search = self.search.iter().map(String::as_str);
        let mut candidates: Vec<Arc<str>> = Vec::new();
        for domain in first.into_iter().chain(search).chain(last) {
            let candidate: Arc<str> = match domain {
                "" => name.into(),
                _ => format!("{name}.{domain}").into(),
            };
            if candidate.len() <= NAME_BYTES && !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }
        candidates
    }
}

fn normalize_domains<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let words = words.into_iter();
    let domains = words.map(|word| word.trim_matches('.').to_ascii_lowercase());
    let is_label = |label: &str| (1..=63).contains(&label.len());
    domains
        .filter(|domain| domain.is_empty() || domain.split('.').all(is_label))
        .collect()
}

fn parse_server(text: &str) -> Option<(IpAddr, Option<String>)> {
    let (address, zone) = match text.split_once('%') {
        Some((address, zone)) => (address, Some(zone.to_owned())),
        None => (text, None),
    };
    let legacy = || parse_legacy_ipv4(address).map(IpAddr::V4);
    Some((address.parse().ok().or_else(legacy)?, zone))
}

/// Parses the forms of inet_aton(3), such as `127.1` and `0x7f.0.0.01`.
fn parse_legacy_ipv4(text: &str) -> Option<Ipv4Addr> {
    let number = |part: &str| match part.to_ascii_lowercase().strip_prefix("0x") {
        Some(hex) => u32::from_str_radix(hex, 16).ok(),
        None if part.starts_with('0') => u32::from_str_radix(part, 8).ok(),
        None => part.parse().ok(),
    };
    let parts: Vec<u32> = text.split('.').map(number).collect::<Option<_>>()?;
    let (last, leading) = parts.split_last().filter(|_| parts.len() <= 4)?;
    let mut octets = last.to_be_bytes();
    for (octet, part) in octets.iter_mut().zip(leading) {
        *octet = u8::try_from(*part).ok().filter(|_| *octet == 0)?;
    }
    Some(octets.into())
}

/// The entries of a hosts file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts(HashMap<Box<str>, Vec<IpAddr>>);

impl Hosts {
    /// Parses `text` as a hosts file. A name that appears on several lines gets the addresses of
    /// all of them.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut hosts = Self::default();
        for line in text.lines() {
            let line = line.split('#').next().unwrap_or_default();
            let mut words = line.split_whitespace();
            let Some(address) = words.next().and_then(|word| word.parse().ok()) else {
                continue;
            };
            for name in words {
                let name = name.to_ascii_lowercase().into();
                hosts.0.entry(name).or_default().push(address);
            }
        }
        hosts
    }

    /// Returns the addresses of `name`, which must be in lower case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[IpAddr]> {
        self.0.get(name).map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined_search_candidates(conf: &str, name: &str) -> String {
        ResolvConf::parse(conf, "edge")
            .search_candidates(name)
            .join(" ")
    }

    #[test]
    fn the_search_order_is_glibcs() {
        for (conf, name, expected) in [
            ("search a b", "web", "web.a web.b web"),
            ("search a b", "web.x", "web.x web.x.a web.x.b"),
            ("search a b", "web.x.", "web.x"),
            ("search a\noptions ndots:5", "web.x", "web.x.a web.x"),
            ("search a\noptions ndots:0", "web", "web web.a"),
            ("search a\noptions no-tld-query", "web", "web.a"),
            ("search a\ndomain B. c", "web", "web.b web"),
            ("domain b\nsearch . a\nsearch", "web", "web web.a"),
            ("search a..b c # d", "web", "web.c web"),
        ] {
            assert_eq!(joined_search_candidates(conf, name), expected, "{conf}");
        }
        let from_host_name = ResolvConf::parse("", "edge.pop.example");
        assert_eq!(from_host_name.search, ["pop.example"]);
    }

    #[test]
    fn unknown_and_invalid_lines_are_skipped() {
        let conf = ResolvConf::parse(
            "; comment\r\nnameserver 192.0.2.1 extra\r\nnameserver nonsense\nnameserver\n\
             nameserver\tfe80::1%eth0\nnameserver 127.1\nnameserver 0x7f.0.0.010\n\
             nameserver 1.2.3.4.5\nnameserver 1.2.3.256\nlookup file bind\nsortlist x\n\
             options edns0 trust-ad timeout:x ndots:99999999999999999999 use-vc unknown",
            "edge",
        );
        let servers: Vec<_> = conf.nameservers.iter().map(|it| it.0.to_string()).collect();
        assert_eq!(servers, ["192.0.2.1", "fe80::1", "127.0.0.1", "127.0.0.8"]);
        assert_eq!(conf.nameservers[1].1.as_deref(), Some("eth0"));
        assert_eq!((conf.ndots, conf.use_tcp), (NDOTS_MAX, true));
        let empty = ResolvConf::default();
        assert_eq!(empty.nameservers, [(Ipv4Addr::LOCALHOST.into(), None)]);
    }

    #[test]
    fn a_hosts_file_has_aliases_and_several_addresses_per_name() {
        let hosts = Hosts::parse("192.0.2.1 Web alias # no\r\nbad web\n::1\tweb\n#192.0.2.2 web");
        assert_eq!(hosts.get("web").unwrap().len(), 2);
        assert_eq!(hosts.get("alias").unwrap().len(), 1);
        assert_eq!(hosts.get("no"), None);
    }
}
