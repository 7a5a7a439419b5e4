//! Who cannot reach whom in a virtual network. It never draws: what is lost by chance is each
//! world's own matter.

use std::collections::BTreeSet;

/// The links that are cut, each in one direction, between nodes named by `N`. At first none is.
#[derive(Clone, Debug)]
pub struct CutLinks<N>(BTreeSet<(N, N)>);

impl<N> Default for CutLinks<N> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<N: Copy + Ord> CutLinks<N> {
    /// Lets nothing get from the one to the other; the way back stays as it is.
    pub fn cut(&mut self, from: N, to: N) {
        self.0.insert((from, to));
    }

    /// Cuts all links between two groups, both ways.
    pub fn partition(&mut self, left: &[N], right: &[N]) {
        for &a in left {
            for &b in right {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Makes every link whole again.
    pub fn heal(&mut self) {
        self.0.clear();
    }

    /// Whether nothing gets from the one to the other.
    #[must_use]
    pub fn is_cut(&self, from: N, to: N) -> bool {
        self.0.contains(&(from, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_goes_one_way_and_a_partition_both() {
        let mut links = CutLinks::default();
        links.cut(0, 1);
        links.partition(&[0, 1], &[2]);
        assert!(links.is_cut(0, 1) && !links.is_cut(1, 0));
        assert!(links.is_cut(1, 2) && links.is_cut(2, 1));
        links.heal();
        assert!(!links.is_cut(0, 1) && !links.is_cut(2, 1));
    }
}
