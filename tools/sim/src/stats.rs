//! Computes exact percentiles of small samples.

/// A list of measured values. Each percentile query sorts a copy of the list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sample(Vec<f64>);

impl Sample {
    /// Adds `value` to the sample.
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// Adds all values of `other` to the sample.
    pub(crate) fn extend(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }

    /// Returns the number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the sample has no values.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the values in insertion order.
    #[must_use]
    pub fn values(&self) -> &[f64] {
        &self.0
    }

    /// Returns the nearest-rank percentile for `share` (from 0 to 1), or `None` if the sample is
    /// empty.
    #[must_use]
    pub fn percentile(&self, share: f64) -> Option<f64> {
        watchfire_testkit::percentile(&self.0, share)
    }

    /// Returns the median, or `None` if the sample is empty.
    #[must_use]
    pub(crate) fn median(&self) -> Option<f64> {
        self.percentile(0.5)
    }

    /// Returns the largest value, or `None` if the sample is empty.
    #[must_use]
    pub fn max(&self) -> Option<f64> {
        self.percentile(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_of_the_sample() {
        let mut sample = Sample::default();
        assert_eq!(sample.percentile(0.99), None);
        for value in (1..=100).rev() {
            sample.push(f64::from(value));
        }
        assert_eq!(sample.median(), Some(50.0));
        assert_eq!(sample.percentile(0.99), Some(99.0));
        assert_eq!(sample.max(), Some(100.0));
    }
}
