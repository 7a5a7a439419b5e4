//! Converts a backend: its address, its Host header and how a probe connects to it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use watchfire_config::followed::AddressFamily;

use super::probe::Probe;
use super::syntax::Block;
use crate::converted::{Converted, ConvertedOrigin};
use crate::findings::Findings;
use crate::keys::{KeyValues, join};
use crate::remark::ConvertError;

/// The VCL backend attributes that affect only regular traffic, and not probes.
const UNRELATED: &str = "always_use_host_header between_bytes_timeout bypass_local_route_table \
    connect_timeout dynamic fetch_timeout first_byte_timeout keepalive_time last_byte_timeout \
    max_connections max_lifetime max_use prefer_ipv6 share_key tcp_keepalive_enable \
    tcp_keepalive_interval tcp_keepalive_probes tcp_keepalive_time wait_limit wait_timeout";

/// The attributes that apply only if TLS is enabled.
const TLS: &str = "max_tls_version min_tls_version ssl_ca_cert ssl_cert_hostname ssl_check_cert \
    ssl_ciphers ssl_client_cert ssl_client_key ssl_hostname ssl_sni ssl_sni_hostname \
    ssl_verify_host ssl_verify_peer";

pub(super) fn convert(
    name: &str,
    backend: &Block<'_>,
    probe: &Probe,
    is_fastly: bool,
    out: &mut Converted,
) -> Result<(), ConvertError> {
    let Some(written) = backend.text("host")? else {
        out.skip(name, "the backend has no TCP address");
        out.remark(
            backend.line,
            format!("backend {name} has no .host for a TCP socket, so no origin was created"),
            "add an origin with an address and port that every server in the POP can reach",
        );
        return Ok(());
    };
    let (mut keys, mut findings) = (KeyValues::default(), Findings::default());
    backend.ignore(UNRELATED);
    let (host, own_port) = split_host(written);
    let ssl = backend.boolean("ssl")?;
    // Varnish rejects a `.port` beside a port in `.host`, so that attribute stays unread.
    let service = own_port.map_or_else(|| backend.text("port"), |port| Ok(Some(port)))?;
    let port = parse_port(service.unwrap_or(if ssl == Some(true) { "443" } else { "80" }));
    if port.is_none() {
        findings.disable(
            backend.line_of("port"),
            "the backend's port is not valid",
            "use a number from 1 to 65535",
        );
    }
    keys.set("address", join(host, port.unwrap_or(0)));
    if host.parse::<IpAddr>().is_err() {
        keys.set("addresses", "each");
    }
    let has_tls = ssl.unwrap_or(is_fastly && port == Some(443));
    if has_tls && ssl.is_none() {
        findings.remark(
            backend.line_of("port"),
            "this Fastly backend has port 443 but no .ssl, so the probe assumes TLS",
            "if the origin uses plain HTTP, set kind = \"http\" and remove the TLS keys",
        );
    }
    let kinds = if probe.is_tcp_only {
        ["tcp", "tls"]
    } else {
        ["http", "https"]
    };
    keys.set("kind", kinds[usize::from(has_tls)]);
    keys.extend(&probe.keys);
    let host_header = backend.text("host_header")?;
    if !probe.is_tcp_only && keys.get("host").is_none() {
        let line = backend.line_of("host");
        read_host_header(host_header, written, line, &mut keys, &mut findings);
    }
    read_route(backend, &mut keys, &mut findings)?;
    if !has_tls {
        backend.ignore(TLS);
    } else if is_fastly {
        read_fastly_tls(backend, host, &mut keys, &mut findings)?;
    } else {
        let name = host_header.map_or(host, |it| split_host(it).0);
        read_enterprise_tls(backend, name, &mut keys, &mut findings)?;
    }
    backend.report_unread(&mut findings);
    let disabled_reason = findings
        .finish(out)
        .or_else(|| probe.disabled_reason.clone());
    let mut server = crate::ProxyServer::new("", name, host, port);
    server.family = AddressFamily::PreferIpv4;
    let proxy_header = backend.number("proxy_header")?.unwrap_or(0);
    server.probe_signature = probe
        .signature
        .as_ref()
        .map(|signature| signature.finish(host_header.unwrap_or(written), proxy_header));
    out.add(ConvertedOrigin {
        name: name.to_owned(),
        line: backend.line,
        keys,
        checks: Vec::new(),
        disabled_reason,
        server,
    })
}

/// Converts the Host header of a probe that has none of its own. `written` is the text of `.host`.
fn read_host_header(
    host_header: Option<&str>,
    written: &str,
    line: usize,
    keys: &mut KeyValues,
    findings: &mut Findings,
) {
    // Varnish sends the text of `.host`, including any port in it.
    let is_valid =
        !written.contains(' ') && !written.starts_with(':') && written.parse::<Ipv6Addr>().is_err();
    match host_header.or(is_valid.then_some(written)) {
        Some(header) => keys.set("host", header),
        None => findings.remark(
            line,
            format!(
                "{written:?} is not a valid Host header, so the probe sends the origin's address"
            ),
            "if the origin requires a specific host, set host = \"...\"",
        ),
    }
}

/// Converts the backend's `.proxy_header`. Comments out the origin if the backend has `.via`,
/// `.authority` or `.preamble`, which have no equivalent.
fn read_route(
    backend: &Block<'_>,
    keys: &mut KeyValues,
    findings: &mut Findings,
) -> Result<(), ConvertError> {
    let line = backend.line_of("proxy_header");
    match backend.number("proxy_header")? {
        Some(version @ (1 | 2)) => keys.set_proxy(version == 2, line, &mut findings.remarks),
        Some(_) => findings.disable(line, ".proxy_header is not 1 or 2", "correct the value"),
        None => {}
    }
    let names = ["via", "authority", "preamble"].into_iter();
    for attribute in names.filter_map(|name| backend.get(name)) {
        findings.disable(
            attribute.line,
            format!(".{} is not converted", attribute.name),
            "uncomment the origin if it accepts a direct connection; if it uses TLS, set kind = \"https\"",
        );
    }
    Ok(())
}

/// Splits `HOST`, `HOST:PORT`, `HOST PORT` or `[IPV6]:PORT`. An empty host is the local host.
fn split_host(text: &str) -> (&str, Option<&str>) {
    let text = text.trim();
    if let Some((address, rest)) = text.strip_prefix('[').and_then(|it| it.split_once(']')) {
        return (address, rest.strip_prefix([':', ' ']));
    }
    let colon = text.split_once(':').filter(|(_, port)| !port.contains(':'));
    match text.split_once(' ').or(colon) {
        Some(("", port)) => ("127.0.0.1", Some(port)),
        Some((host, port)) => (host, Some(port.trim())),
        None => (text, None),
    }
}

/// Parses a port number, or the name of an HTTP service in `/etc/services`.
fn parse_port(service: &str) -> Option<u16> {
    match service {
        "http" | "www" => Some(80),
        "https" => Some(443),
        "http-alt" | "webcache" => Some(8080),
        _ => service.parse().ok().filter(|port| *port > 0),
    }
}

/// Converts the TLS attributes of a Varnish Enterprise backend. `name` is the host name for SNI and
/// for certificate verification.
fn read_enterprise_tls(
    backend: &Block<'_>,
    name: &str,
    keys: &mut KeyValues,
    findings: &mut Findings,
) -> Result<(), ConvertError> {
    let verify = backend.boolean("ssl_verify_peer")?.unwrap_or(true);
    let verify_name = backend.boolean("ssl_verify_host")?.unwrap_or(false) && verify;
    let sends_name = backend.boolean("ssl_sni")?.unwrap_or(true);
    if verify_name && !sends_name {
        findings.remark(
            backend.line_of("ssl_sni"),
            format!(
                ".ssl_sni is not converted; to verify the name {name}, the probe sends it as SNI"
            ),
            "no action is needed if the origin presents the same certificate with SNI",
        );
    }
    // A probe whose server name is an IP address sends no SNI.
    if sends_name || verify_name || name.parse::<IpAddr>().is_ok() {
        keys.set("server_name", name);
    } else {
        keys.set("server_name", Ipv4Addr::UNSPECIFIED.to_string());
    }
    keys.set("verify", verify);
    if verify && !verify_name {
        keys.set("verify_name", false);
    }
    Ok(())
}

fn read_fastly_tls(
    backend: &Block<'_>,
    host: &str,
    keys: &mut KeyValues,
    findings: &mut Findings,
) -> Result<(), ConvertError> {
    let name =
        |attribute| Ok::<_, ConvertError>(backend.text(attribute)?.filter(|it| !it.is_empty()));
    let both = name("ssl_hostname")?;
    let sni = name("ssl_sni_hostname")?.or(both);
    let expected = name("ssl_cert_hostname")?.or(both);
    let verify = backend.boolean("ssl_check_cert")?.unwrap_or(true);
    keys.set("server_name", sni.or(expected).unwrap_or(host));
    keys.set("verify", verify);
    let differ = |(sni, expected): (&str, &str)| !sni.eq_ignore_ascii_case(expected);
    if verify && sni.zip(expected).is_some_and(differ) {
        keys.set("verify_name", false);
        findings.remark(
            backend.line_of("ssl_cert_hostname"),
            ".ssl_cert_hostname differs from the SNI name, so a probe accepts any name from a trusted CA",
            "if the certificate also contains the SNI name, remove verify_name = false",
        );
    }
    const TLS_12: &str = "check that the origin supports TLS 1.2 or later";
    match backend.text("min_tls_version")? {
        Some("1.3") => keys.set("tls_min_version", "1.3"),
        Some("1.2") | None => {}
        Some(_) => findings.remark(
            backend.line_of("min_tls_version"),
            ".min_tls_version is not converted; a probe requires TLS 1.2",
            TLS_12,
        ),
    }
    if !matches!(backend.text("max_tls_version")?, None | Some("1.2" | "1.3")) {
        findings.disable(
            backend.line_of("max_tls_version"),
            ".max_tls_version is older than TLS 1.2",
            TLS_12,
        );
    }
    if let Some(ciphers) = backend.get("ssl_ciphers") {
        findings.remark(
            ciphers.line,
            ".ssl_ciphers is not converted; a probe offers its default cipher suites",
            "no action is needed if the origin accepts common cipher suites",
        );
    }
    for (name, key, is_used) in [
        ("ssl_ca_cert", "ca_file", verify),
        ("ssl_client_cert", "client_certificate", true),
        ("ssl_client_key", "client_key", true),
    ] {
        if let Some(attribute) = backend.get(name).filter(|_| is_used) {
            findings.disable(
                attribute.line,
                format!(".{name} is not converted, because it does not name a file"),
                &format!("save its content as a file, and set {key} = \"FILE\""),
            );
        }
    }
    Ok(())
}
