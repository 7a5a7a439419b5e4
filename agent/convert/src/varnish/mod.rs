//! Converts the probes of Varnish Cache, Varnish Enterprise and Fastly. Each backend with a probe
//! becomes an origin with the backend's name.

mod backend;
mod balancing;
mod include;
mod module;
mod probe;
mod signature;
mod syntax;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::HashMap;

use crate::converted::Converted;
use crate::input::Positions;
use crate::options::Checks;
use crate::remark::{ConvertError, TokenCount};
use probe::Probe;
use syntax::Block;

/// The backend attributes that only Fastly's dialect has.
const FASTLY: &str = "always_use_host_header dynamic max_tls_version min_tls_version share_key \
    ssl_ca_cert ssl_cert_hostname ssl_check_cert ssl_ciphers ssl_hostname ssl_sni_hostname";

pub(super) fn read(
    text: &str,
    positions: &mut Positions,
    options: &crate::Options,
) -> Result<Converted, ConvertError> {
    let (mut tokens, checks) = (Vec::new(), options.checks);
    let count = &mut TokenCount::default();
    let own = tokens::read_from_line(text, 1, count)?;
    let main = options.mounts.to_proxy(positions.first_file());
    include::expand(own, &main, positions, options, 0, count, &mut tokens)?;
    let mut out = Converted::default();
    let declarations = syntax::parse(&tokens, &mut out)?;
    let mut backends = declarations.backends.iter();
    let is_fastly = backends.any(|(_, backend)| backend.has_any(FASTLY));
    // A named probe is converted once, when the first backend uses it.
    let mut probes: HashMap<&str, (&Block<'_>, Option<Probe>)> = HashMap::new();
    for (name, block) in &declarations.probes {
        if probes.insert(name, (block, None)).is_some() {
            let message = format!("probe {name} is declared twice");
            let hint = "rename or remove one of them";
            return Err(ConvertError::new(block.line, message, hint));
        }
    }
    for (name, backend) in &declarations.backends {
        let attribute = backend.get("probe");
        if let Some(block) = attribute.and_then(|it| it.block.as_ref()) {
            let probe = Probe::read(block, is_fastly, &mut out)?;
            backend::convert(name, backend, &probe, is_fastly, &mut out)?;
            continue;
        }
        let probe_name = backend.text("probe")?.unwrap_or("default");
        out.lacks_checks |= !probes.contains_key(probe_name);
        if !probes.contains_key(probe_name) && attribute.is_none() && checks != Checks::Required {
            let count = out.origins.len();
            backend::convert(name, backend, &Probe::default(), is_fastly, &mut out)?;
            (out.origins.iter_mut().skip(count)).for_each(|it| it.server.is_unchecked = true);
            continue;
        }
        if !probes.contains_key(probe_name) {
            out.skip(*name, "the backend has no probe in this file");
        }
        match (probes.get_mut(probe_name), attribute) {
            (Some((block, cached)), _) => {
                let probe = match cached {
                    Some(probe) => probe,
                    None => cached.insert(Probe::read(block, is_fastly, &mut out)?),
                };
                backend::convert(name, backend, probe, is_fastly, &mut out)?;
            }
            (None, Some(attribute)) => out.remark(
                attribute.line,
                format!("probe {probe_name} is not declared, so no origin was created for {name}"),
                "declare the probe, or convert the main file that includes it",
            ),
            (None, None) if backend.has_any("include") => out.remark(
                backend.line,
                format!("backend {name} has no probe in this file, so no origin was created"),
                "make the included file readable",
            ),
            (None, None) => out.note(
                backend.line,
                format!("backend {name} has no probe, so no origin was created"),
                "add a probe and convert again; no action is needed if the backend should always \
                 count as healthy",
            ),
        }
    }
    for (name, block) in &declarations.probes {
        if probes[name].1.is_none() {
            out.remark(
                block.line,
                format!("no backend in this file uses probe {name}"),
                "if backends are created at run time, add their origins by hand",
            );
        }
    }
    module::find_uses(&tokens, &mut out);
    balancing::find_avoidance_obstacles(&tokens, &mut out);
    Ok(out)
}
