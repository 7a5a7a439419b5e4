//! The checks of one origin: the one that its own keys define, or each
//! `[[origin.check]]` and how they say together what the origin's verdict is.

use std::sync::Arc;

use toml::Spanned;
use watchfire_host::{Combine, OriginChecks, Several};
use watchfire_probe_core::CheckSpec;

use super::super::keys::{Beside, Layers, RawOrigin, Taken};
use super::super::source::{ConfigError, Source};
use super::spec;
use crate::limits::CHECKS_PER_ORIGIN;

/// Which they are, and the definition of each in the same order.
pub(super) type Read = (OriginChecks, Box<[Arc<CheckSpec>]>);

/// The checks of an origin, whose own keys are `layers`.
pub(super) fn read(
    source: &Source,
    origin: &Spanned<RawOrigin>,
    beside: Beside<'_>,
    mut layers: Layers<'_>,
) -> Result<Read, ConfigError> {
    let raw = origin.get_ref();
    if raw.checks.is_empty() {
        if let Some(combine) = raw.keys.get("combine") {
            return Err(source.error(
                combine.span(),
                "combine says how several checks of one origin count, and there is one",
                "write each of them as [[origin.check]], or remove the key",
            ));
        }
        let spec = spec::read(&mut layers, &mut Taken::default(), true)?;
        return Ok((spec.id().into(), Box::new([Arc::new(spec)])));
    }
    if let Some(over) = raw.checks.get(CHECKS_PER_ORIGIN) {
        return Err(source.error(
            over.span(),
            format!("an origin has at most {CHECKS_PER_ORIGIN} checks"),
            "leave out those that say the same",
        ));
    }
    let mut taken = Taken::default();
    let (mut ids, mut specs, mut called) = (Vec::new(), Vec::new(), Vec::<Arc<str>>::new());
    for (place, check) in raw.checks.iter().enumerate() {
        let is_last = place + 1 == raw.checks.len();
        let mut layers = Layers::new(source, origin, Some(check), beside)?;
        let spec = spec::read(&mut layers, &mut taken, is_last)?;
        let id = spec.id();
        if ids.contains(&id) {
            return Err(layers.error_here(
                "this check is the same as one before it, and would count twice",
                "remove it, or correct what it was to be",
            ));
        }
        let name = layers.called().unwrap_or_else(|| spec.kind_key());
        called.push(match called.iter().any(|known| &**known == name) {
            true => format!("{name} #{}", place + 1).into(),
            false => name.into(),
        });
        ids.push(id);
        specs.push(Arc::new(spec));
    }
    let combine = combine(source, raw)?;
    let checks = match ids.as_slice() {
        [id] => OriginChecks::One(*id),
        _ => OriginChecks::Several(Arc::new(Several {
            combine,
            checks: ids.into(),
            called: called.into(),
        })),
    };
    Ok((checks, specs.into()))
}

/// How many must pass: all, unless it is written.
fn combine(source: &Source, origin: &RawOrigin) -> Result<Combine, ConfigError> {
    let Some(value) = origin.keys.get("combine") else {
        return Ok(Combine::All);
    };
    let count = origin.checks.len();
    let text = value.get_ref().as_str().unwrap_or_default();
    let at_least = || text.strip_prefix("at least ")?.parse::<u8>().ok();
    match (text, at_least()) {
        ("all", _) => Ok(Combine::All),
        ("any", _) => Ok(Combine::Any),
        (_, Some(least)) if (1..=count).contains(&usize::from(least)) => {
            Ok(Combine::AtLeast(least))
        }
        (_, Some(least)) => Err(source.error(
            value.span(),
            format!("at least {least} of {count} checks can never be told"),
            format!("choose 1 to {count}"),
        )),
        _ => Err(source.error(
            value.span(),
            format!("combine = {} means nothing", value.get_ref()),
            "write \"all\", \"any\" or \"at least 2\"",
        )),
    }
}
