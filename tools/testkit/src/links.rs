//! The broken links of a virtual network. Random packet loss is left to the caller.

use std::collections::BTreeSet;

/// The set of cut links between nodes of type `N`. Each link has one direction. The default is
/// empty.
#[derive(Clone, Debug)]
pub struct CutLinks<N>(BTreeSet<(N, N)>);

impl<N> Default for CutLinks<N> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<N: Copy + Ord> CutLinks<N> {
    /// Cuts the link from `from` to `to`. The reverse link is unaffected.
    pub fn cut(&mut self, from: N, to: N) {
        self.0.insert((from, to));
    }

    /// Cuts all links between `left` and `right`, in both directions.
    pub fn partition(&mut self, left: &[N], right: &[N]) {
        for &a in left {
            for &b in right {
                self.cut(a, b);
                self.cut(b, a);
            }
        }
    }

    /// Returns whether the link from `from` to `to` is cut.
    #[must_use]
    pub fn is_cut(&self, from: N, to: N) -> bool {
        self.0.contains(&(from, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_affects_one_direction_and_a_partition_affects_both() {
        let mut links = CutLinks::default();
        links.cut(0, 1);
        links.partition(&[0, 1], &[2]);
        assert!(links.is_cut(0, 1) && !links.is_cut(1, 0));
        assert!(links.is_cut(1, 2) && links.is_cut(2, 1));
    }
}
