//! Statistics for comparing two subjects that run alternately (A, B, A, B).

pub(crate) use watchfire_testkit::median;

/// Returns the median of the ratios `of[i] / to[i]`. Each pair comes from adjacent runs, so a
/// longer disturbance of the machine affects both values.
pub(crate) fn ratio(of: &[f64], to: &[f64]) -> Option<f64> {
    median(
        of.iter()
            .zip(to)
            .filter(|(_, to)| **to > 0.0)
            .map(|(of, to)| of / to)
            .collect(),
    )
}

/// Rounds `figure` to three decimal places.
pub(crate) fn rounded(figure: f64) -> f64 {
    (figure * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_the_median_of_the_valid_pairs() {
        assert_eq!(ratio(&[2.0, 30.0, 4.0], &[1.0, 10.0, 4.0]), Some(2.0));
        assert_eq!(ratio(&[2.0], &[0.0]), None);
    }
}
