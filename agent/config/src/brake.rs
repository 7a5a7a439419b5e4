//! Parses `[brake]`, which configures when new Down verdicts are suspended during a mass failure.

use std::ops::RangeInclusive;

use serde::Deserialize;
use toml::Spanned;
use watchfire_core::ownership::BrakeConfig;

use super::duration::Span;
use super::source::{Result, Source, validate_range};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawBrake {
    /// If `enabled` is false, the brake never engages, and an uplink failure can mark every origin
    /// Down.
    ///
    /// - Type: boolean
    /// - Default: `true`
    /// - Example: `false`
    enabled: Option<bool>,
    /// The percentage of the sampled origins that must fail for packet loss to engage the brake. If
    /// fewer than 20 were sampled, the threshold is at least 80%. The brake releases when failures
    /// fall below five sixths of `share_percent`, or below 38% if the key is not set.
    ///
    /// - Type: integer
    /// - Range: `20` to `95`
    /// - Default: `45`
    /// - Example: `60`
    share_percent: Option<Spanned<u64>>,
    /// The maximum time for which the brake delays Down verdicts while more than 5% of the
    /// networks still respond. After this time, failing origins are marked Down as
    /// usual. If the other origins pass steadily, the brake releases sooner.
    ///
    /// - Type: duration
    /// - Range: `"1ms"` to `"24h"`
    /// - Default: `"5m"`
    /// - Example: `"10m"`
    hold: Option<Spanned<Span>>,
    /// The maximum time for which the brake delays Down verdicts while at least 95% of the
    /// networks fail. The value must be at least `brake.hold`. If `brake.hold` is longer
    /// than one hour, the default of `hold_dark` is the value of `brake.hold`.
    ///
    /// - Type: duration
    /// - Range: `"1ms"` to `"24h"`
    /// - Default: `"1h"`
    /// - Example: `"2h"`
    hold_dark: Option<Spanned<Span>>,
}

/// Validates the `[brake]` section, and applies it to the default brake settings.
pub(super) fn parse_brake_config(source: &Source, raw: &RawBrake) -> Result<BrakeConfig> {
    let mut brake = BrakeConfig::default();
    brake.enabled = raw.enabled.unwrap_or(brake.enabled);
    let share = validate_range(source, &raw.share_percent, SHARE_PERCENT, "share_percent")?;
    if let Some(share) = share {
        brake.share = share * 10;
        brake.release_share = share * 10 * 5 / 6;
        brake.small_sample_share = brake.small_sample_share.max(brake.share);
    }
    if let Some(hold) = &raw.hold {
        brake.hold = hold.get_ref().0;
        brake.hold_dark = brake.hold_dark.max(brake.hold);
    }
    if let Some(hold) = &raw.hold_dark {
        brake.hold_dark = hold.get_ref().0;
        if brake.hold_dark < brake.hold {
            return Err(source.error(
                hold.span(),
                "brake.hold_dark is shorter than brake.hold",
                "set hold_dark to at least the value of hold, or remove hold_dark",
            ));
        }
    }
    Ok(brake)
}

/// The range of `brake.share_percent`. With a lower value, the outage of one hosting provider would
/// engage the brake. With a higher value, a partial uplink failure would not engage it.
const SHARE_PERCENT: RangeInclusive<u64> = 20..=95;

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;

    fn parse_section_text(text: &str) -> Result<BrakeConfig, String> {
        let source = Source::from_text(Path::new("a.toml"), text.to_owned());
        let raw: RawBrake = source.parse().map_err(|error| error.to_string())?;
        parse_brake_config(&source, &raw).map_err(|error| error.to_string())
    }

    #[test]
    fn omitted_keys_use_defaults_and_errors_have_their_line() {
        assert_eq!(parse_section_text("").unwrap(), BrakeConfig::default());
        let other = parse_section_text("share_percent = 60\nhold = \"2h\"\n").unwrap();
        assert_eq!((other.share, other.release_share), (600, 500));
        assert_eq!(other.hold_dark, Duration::from_secs(7_200));
        assert!(!parse_section_text("enabled = false\n").unwrap().enabled);
        for (text, word) in [
            ("share_percent = 5\n", "use a value from 20 to 95"),
            ("hold_dark = \"1m\"\n", "shorter than brake.hold"),
            ("share = 5\n", "unknown"),
        ] {
            let error = parse_section_text(text).unwrap_err();
            assert!(
                error.contains(word) && error.contains("a.toml:1"),
                "{error}"
            );
        }
    }
}
