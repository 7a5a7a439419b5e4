//! Statistics for comparing two subjects that run alternately (A, B, A, B).

/// Returns the median of `figures`, or `None` if there are none. For an even count, the median is
/// the mean of the two middle values.
pub(crate) fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    match figures.len() {
        0 => None,
        n if n % 2 == 1 => Some(figures[middle]),
        _ => Some((figures[middle - 1] + figures[middle]) / 2.0),
    }
}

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
    fn medians_and_ratios() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(ratio(&[2.0, 30.0, 4.0], &[1.0, 10.0, 4.0]), Some(2.0));
        assert_eq!(ratio(&[2.0], &[0.0]), None);
    }
}
