//! Packs the time, the phase timings and the result of one probe into ten bytes.
//!
//! Times are stored as small unsigned floats, rounded down. A phase timing has a 7-bit mantissa, so
//! it is accurate to 1/128. The time since the previous probe has a 9-bit mantissa.

use watchfire_wire::Cause;

use crate::outcome::Phases;

/// The history record of one probe, packed into ten bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PackedProbe([u16; 5]);

/// The unpacked fields of a [`PackedProbe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProbeFacts {
    /// The time since the check's previous probe, in milliseconds.
    pub(super) ago_ms: u64,
    /// The reason for the probe's outcome.
    pub(super) cause: Cause,
    pub(super) phases: Phases,
}

/// The mantissa width of a phase timing, in bits.
const PHASE_MANTISSA: u32 = 7;
/// The mantissa width of the time since the previous probe, in bits.
const AGO_MANTISSA: u32 = 9;
/// The exponent width of all stored times, in bits.
const EXPONENT: u32 = 5;

impl PackedProbe {
    pub(super) fn pack(facts: &ProbeFacts) -> Self {
        let mut bits = BitStack(0);
        let phases = &facts.phases;
        let before_the_end = [phases.connect_us, phases.tls_us, phases.first_byte_us];
        for us in before_the_end.into_iter().chain([Some(phases.total_us)]) {
            // Add one, so that zero can represent `None`.
            let us = us.map_or(0, |us| u64::from(us) + 1);
            bits.push_bits(
                u64::from(encode_float(us, PHASE_MANTISSA)),
                PHASE_MANTISSA + EXPONENT,
            );
        }
        bits.push_bits(
            u64::from(encode_float(facts.ago_ms, AGO_MANTISSA)),
            AGO_MANTISSA + EXPONENT,
        );
        let status = phases.status.filter(|status| *status < 1_000);
        bits.push_bits(status.unwrap_or(0).into(), 10);
        bits.push_bits(facts.cause.code().into(), 8);
        Self([0, 1, 2, 3, 4].map(|part| (bits.0 >> (16 * part)) as u16))
    }

    pub(super) fn unpack(self) -> ProbeFacts {
        let parts = self.0.iter().rev();
        let mut bits = BitStack(parts.fold(0, |bits, part| bits << 16 | u128::from(*part)));
        let cause = Cause::from_code(bits.pop_bits(8) as u8);
        let status = bits.pop_bits(10) as u16;
        let ago_ms = decode_float(bits.pop_bits(AGO_MANTISSA + EXPONENT), AGO_MANTISSA);
        let mut phase = || {
            let us = decode_float(bits.pop_bits(PHASE_MANTISSA + EXPONENT), PHASE_MANTISSA)
                .checked_sub(1)?;
            Some(u32::try_from(us).unwrap_or(u32::MAX))
        };
        let total_us = phase().unwrap_or(0);
        let [first_byte_us, tls_us, connect_us] = [phase(), phase(), phase()];
        ProbeFacts {
            ago_ms,
            cause,
            phases: Phases {
                connect_us,
                tls_us,
                first_byte_us,
                total_us,
                status: (status > 0).then_some(status),
                degraded: false,
                silent: false,
            },
        }
    }
}

/// A stack of bit fields: the field that was pushed last is popped first.
struct BitStack(u128);

impl BitStack {
    fn push_bits(&mut self, value: u64, bits: u32) {
        self.0 = self.0 << bits | u128::from(value);
    }

    fn pop_bits(&mut self, bits: u32) -> u64 {
        let value = self.0 & ((1 << bits) - 1);
        self.0 >>= bits;
        value as u64
    }
}

/// Encodes `value` as a small float with `mantissa` bits of mantissa, rounding down.
const fn encode_float(value: u64, mantissa: u32) -> u32 {
    let bits = u64::BITS - value.leading_zeros();
    if bits <= mantissa {
        return value as u32;
    }
    let shift = bits - mantissa - 1;
    if shift + 1 >= 1 << EXPONENT {
        // Saturate. Real measurements never reach this value.
        return (1 << (mantissa + EXPONENT)) - 1;
    }
    (shift + 1) << mantissa | ((value >> shift) as u32 & ((1 << mantissa) - 1))
}

const fn decode_float(encoded: u64, mantissa: u32) -> u64 {
    let (exponent, fraction) = (encoded >> mantissa, encoded & ((1 << mantissa) - 1));
    match exponent {
        0 => fraction,
        exponent => (fraction | 1 << mantissa) << (exponent - 1),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_within_one_percent(kept: u32, true_us: u32) -> bool {
        kept <= true_us && (true_us - kept) <= true_us / 100 + 1
    }

    proptest! {
        #[test]
        fn packing_preserves_times_within_one_percent(
            connect in proptest::option::of(0..60_000_000_u32),
            tls in proptest::option::of(any::<u32>()),
            first_byte in proptest::option::of(0..1_000_u32),
            total_us in 0..60_000_000_u32,
            status in proptest::option::of(100..1_000_u16),
            cause in any::<u8>().prop_map(Cause::from_code),
            ago_ms in 0..10_000_000_u64,
        ) {
            let phases = Phases {
                connect_us: connect, tls_us: tls, first_byte_us: first_byte, total_us, status,
                degraded: false,
                silent: false,
            };
            let facts = ProbeFacts { ago_ms, cause, phases };
            let kept = PackedProbe::pack(&facts).unpack();
            prop_assert_eq!((kept.cause, kept.phases.status), (cause, status));
            prop_assert!(kept.ago_ms <= ago_ms && ago_ms - kept.ago_ms <= ago_ms / 500);
            for (kept, us) in [
                (kept.phases.connect_us, connect),
                (kept.phases.tls_us, tls),
                (kept.phases.first_byte_us, first_byte),
                (Some(kept.phases.total_us), Some(total_us)),
            ] {
                prop_assert_eq!(kept.is_some(), us.is_some());
                prop_assert!(kept.zip(us).is_none_or(|(kept, us)| is_within_one_percent(kept, us)), "{kept:?} {us:?}");
            }
        }
    }

    #[test]
    fn small_values_are_exact_and_huge_values_saturate() {
        for value in 0..256 {
            assert_eq!(
                decode_float(encode_float(value, PHASE_MANTISSA).into(), PHASE_MANTISSA),
                value
            );
        }
        assert!(decode_float(encode_float(u64::MAX, AGO_MANTISSA).into(), AGO_MANTISSA) > 1 << 38);
    }
}
