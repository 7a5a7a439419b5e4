//! Parses the checks of one origin. Either the origin's own keys define one check, or each
//! `[[origin.check]]` defines one and `combine` specifies how their verdicts are combined.

use std::sync::Arc;
use std::time::Duration;

use toml::Spanned;
use watchfire_host::per_address::have_same_expansion;
use watchfire_host::{Combine, CombinedChecks, OriginChecks};
use watchfire_probe_core::CheckSpec;

use super::super::keys::{InheritedKeys, Layers, RawOrigin};
use super::super::source::{Result, Source};
use super::parsed::WarningFlags;
use super::spec::parse_check_spec;
use super::warnings::flags_of;
use crate::limits::CHECKS_PER_ORIGIN;

/// The validated checks of one origin.
pub(super) struct ParsedChecks {
    pub(super) checks: OriginChecks,
    /// The definition of each check, in the order of the IDs in `checks`.
    pub(super) specs: Box<[Arc<CheckSpec>]>,
    pub(super) warnings: WarningFlags,
}

/// Parses the checks of `origin`. `layers` holds the origin's own keys, which define the check if
/// there is no `[[origin.check]]`.
pub(super) fn parse_checks(
    source: &Source,
    origin: &Spanned<RawOrigin>,
    inherited: InheritedKeys<'_>,
    mut layers: Layers<'_>,
    default_timeout: Duration,
) -> Result<ParsedChecks> {
    let raw = origin.get_ref();
    if raw.checks.is_empty() {
        if let Some(combine) = raw.keys.get("combine") {
            return Err(source.error(
                combine.span(),
                "combine is set, but the origin has no [[origin.check]] tables to combine",
                "define each check in an [[origin.check]] table, or remove combine",
            ));
        }
        let spec = parse_check_spec(&mut layers, default_timeout, &mut Vec::new(), true)?;
        return Ok(ParsedChecks {
            warnings: flags_of(&spec, &layers),
            checks: spec.id().into(),
            specs: Box::new([Arc::new(spec)]),
        });
    }
    if let Some(over) = raw.checks.get(CHECKS_PER_ORIGIN) {
        return Err(source.error(
            over.span(),
            format!("an origin can have at most {CHECKS_PER_ORIGIN} checks"),
            "remove some of the [[origin.check]] tables",
        ));
    }
    let mut taken = Vec::new();
    let mut warnings = 0;
    let (mut ids, mut names) = (Vec::new(), Vec::<Arc<str>>::new());
    let mut specs = Vec::<Arc<CheckSpec>>::new();
    for (place, check) in raw.checks.iter().enumerate() {
        let is_last = place + 1 == raw.checks.len();
        let mut layers = Layers::new(source, origin, Some(check), inherited)?;
        let spec = parse_check_spec(&mut layers, default_timeout, &mut taken, is_last)?;
        let id = spec.id();
        if ids.contains(&id) {
            return Err(layers.check_error(
                "the same check is defined twice",
                "remove one of the two checks, or give them different settings",
            ));
        }
        if let Some(first) = specs.first()
            && !have_same_expansion(first, &spec)
        {
            return Err(layers.check_error(
                "addresses = \"each\" must apply to all checks of an origin, and they must use \
                 the same host name",
                "set `addresses` on the origin and use one host name, or move this check to a \
                 separate origin",
            ));
        }
        let name = layers.check_name.unwrap_or_else(|| spec.kind_key());
        names.push(match names.iter().any(|known| &**known == name) {
            true => format!("{name} #{}", place + 1).into(),
            false => name.into(),
        });
        warnings |= flags_of(&spec, &layers);
        ids.push(id);
        specs.push(Arc::new(spec));
    }
    let combine = parse_combine(source, raw)?;
    let checks = match ids.as_slice() {
        [id] => OriginChecks::One(*id),
        _ => OriginChecks::Several(Arc::new(CombinedChecks {
            combine,
            checks: ids.into(),
            check_names: names.into(),
        })),
    };
    Ok(ParsedChecks {
        checks,
        specs: specs.into(),
        warnings,
    })
}

/// Parses the `combine` key of `origin`, which sets how many checks must pass. The default is all.
fn parse_combine(source: &Source, origin: &RawOrigin) -> Result<Combine> {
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
            format!(
                "combine = \"at least {least}\" is out of range for an origin with {count} checks"
            ),
            format!("use a number from 1 to {count}"),
        )),
        _ => Err(source.error(
            value.span(),
            format!("combine = {} is not a valid value", value.get_ref()),
            "use \"all\", \"any\", or a minimum such as \"at least 2\"",
        )),
    }
}
