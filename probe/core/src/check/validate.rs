//! Validates check definitions.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;

use super::draft::CheckDraft;
use super::rule::HealthRule;
use crate::keys::KeyError;
use crate::limits::{
    INTERVAL_MAX, INTERVAL_MIN, RISE_FALL_MAX, TIMEOUT_MAX, TIMEOUT_MIN, WINDOW_MAX,
};
use crate::stream::proxy::ProxyHeader;

/// The reason why a check definition is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The target has port 0, but the check's kind needs a port.
    #[error("port 0 is not a valid destination; specify the origin's port")]
    PortZero,
    /// The target is an unspecified, multicast or broadcast address.
    #[error("{0} is not a unicast address; specify the address of a single host")]
    NotUnicast(IpAddr),
    /// An interval is out of range.
    #[error(
        "{name} of {value:?} is out of range; use a value from {INTERVAL_MIN:?} to {INTERVAL_MAX:?}"
    )]
    Interval {
        /// The name of the interval.
        name: &'static str,
        /// The rejected value.
        value: Duration,
    },
    /// A duration is not a whole number of microseconds.
    #[error("{name} of {value:?} is not a whole number of microseconds; round it")]
    TooFine {
        /// The name of the duration.
        name: &'static str,
        /// The rejected value.
        value: Duration,
    },
    /// The timeout is below the minimum.
    #[error("a timeout of {0:?} is too short; the minimum is {TIMEOUT_MIN:?}")]
    TimeoutTooShort(Duration),
    /// The timeout exceeds the maximum, which bounds how long a probe holds a concurrency slot.
    #[error("a timeout of {0:?} is too long; the maximum is {TIMEOUT_MAX:?}")]
    TimeoutTooLong(Duration),
    /// The target is a link-local IPv6 address without a zone or an egress interface.
    #[error(
        "{0} is a link-local address and needs an interface; add one, as in \"[fe80::1%eth0]:80\""
    )]
    NoZone(IpAddr),
    /// A key of the check's kind, TLS, PROXY or egress settings is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// `rise` or `fall` is out of range.
    #[error("rise ({rise}) and fall ({fall}) must both be from 1 to {RISE_FALL_MAX}")]
    RiseFall {
        /// The configured `rise`.
        rise: u8,
        /// The configured `fall`.
        fall: u8,
    },
    /// `window` or `threshold` is out of range.
    #[error(
        "window ({window}) must be from 1 to {WINDOW_MAX}, and threshold ({threshold}) must be from 1 to the window size"
    )]
    Window {
        /// The configured `window`.
        window: u8,
        /// The configured `threshold`.
        threshold: u8,
    },
}

impl CheckDraft {
    /// Validates all settings, and returns the first violation.
    pub(super) fn validate(&self) -> Result<(), SpecError> {
        self.validate_target()?;
        self.validate_times()?;
        self.kind.validate()?;
        if let Some(tls) = &self.tls {
            if !self.kind.supports_tls() {
                let message = "this kind of check does not support TLS";
                return Err(KeyError::new("kind", message, "use a kind that supports TLS").into());
            }
            tls.validate()?;
        }
        if self.proxy.is_some() && !self.kind.carries_bytes(self.tls.is_some()) {
            return Err(SpecError::Key(KeyError::new(
                ProxyHeader::KEY,
                "this check sends no data, so it cannot send a PROXY protocol header",
                "use a kind of check that sends data, or remove the key",
            )));
        }
        if let Some(egress) = &self.egress {
            let target = self.has_address().then_some(&self.target);
            egress.validate(target)?;
        }
        match self.rule {
            HealthRule::RiseFall { rise, fall } => {
                let fits = 1..=RISE_FALL_MAX;
                if !fits.contains(&rise) || !fits.contains(&fall) {
                    return Err(SpecError::RiseFall { rise, fall });
                }
            }
            HealthRule::Window {
                window, threshold, ..
            } => {
                if !(1..=WINDOW_MAX).contains(&window) || !(1..=window).contains(&threshold) {
                    return Err(SpecError::Window { window, threshold });
                }
            }
        }
        Ok(())
    }

    fn validate_target(&self) -> Result<(), SpecError> {
        let is_unresolved = self.name.is_some() && !self.has_address();
        match (self.kind.uses_ports(), self.target.port()) {
            // The SRV record supplies the port once the name is resolved.
            (true, 0) if is_unresolved && self.service().is_some() => {}
            (true, 0) => return Err(SpecError::PortZero),
            (false, port) if port > 0 || self.service().is_some() => {
                return Err(SpecError::Key(KeyError::new(
                    "address",
                    "this kind of check does not use a port",
                    "remove the port from the address",
                )));
            }
            _ => {}
        }
        if is_unresolved {
            return Ok(());
        }
        if let SocketAddr::V6(v6) = self.target
            && v6.ip().is_unicast_link_local()
            && v6.scope_id() == 0
            && (self.egress.as_deref()).is_none_or(|egress| egress.interface.is_none())
        {
            return Err(SpecError::NoZone(self.target.ip()));
        }
        // Treat an IPv4-mapped IPv6 address as IPv4.
        let ip = self.target.ip().to_canonical();
        let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
        if ip.is_unspecified() || ip.is_multicast() || broadcast {
            return Err(SpecError::NotUnicast(ip));
        }
        Ok(())
    }

    fn validate_times(&self) -> Result<(), SpecError> {
        let intervals = [
            ("the interval", Some(self.interval)),
            ("the fast interval", self.fast_interval),
            ("the down interval", self.down_interval),
        ];
        validate_whole_micros("the timeout", self.timeout)?;
        if self.timeout < TIMEOUT_MIN {
            return Err(SpecError::TimeoutTooShort(self.timeout));
        }
        if self.timeout > TIMEOUT_MAX {
            return Err(SpecError::TimeoutTooLong(self.timeout));
        }
        for (name, interval) in intervals {
            let Some(interval) = interval else { continue };
            if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
                return Err(SpecError::Interval {
                    name,
                    value: interval,
                });
            }
            validate_whole_micros(name, interval)?;
        }
        Ok(())
    }
}

fn validate_whole_micros(name: &'static str, value: Duration) -> Result<(), SpecError> {
    if value.subsec_nanos().is_multiple_of(1_000) {
        Ok(())
    } else {
        Err(SpecError::TooFine { name, value })
    }
}
