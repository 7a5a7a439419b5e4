//! Shortens names so that they stay distinguishable.

/// Returns `name` in at most `width` characters. A longer name keeps its start, and the part in which
/// it first differs from the most similar of the `others`.
pub(super) fn shorten(name: &str, others: &[&str], width: usize) -> String {
    let chars = Vec::from_iter(name.chars());
    if chars.len() <= width || width < 8 {
        return name.to_owned();
    }
    let common = |other: &&str| {
        let pairs = chars.iter().zip(other.chars());
        pairs.take_while(|(a, b)| *a == b).count()
    };
    let differs_at = others.iter().filter(|it| **it != name).map(common).max();
    let (head, rest) = (width / 3, width - width / 3 - 1);
    let differs_at = differs_at.filter(|at| *at >= head).unwrap_or(chars.len());
    let start = differs_at
        .saturating_sub(rest / 2)
        .clamp(head, chars.len() - rest);
    let mut short = [&chars[..head], &['…'], &chars[start..start + rest]].concat();
    if start + rest < chars.len() {
        short[width - 1] = '…';
    }
    String::from_iter(short)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_that_differ_in_any_one_position_stay_distinct() {
        for position in 0..60 {
            let name = |it| format!("{}{it}{}", "x".repeat(position), "y".repeat(59 - position));
            let names = ['1', '2', '3'].map(name);
            let names = names.each_ref().map(String::as_str);
            let short = BTreeSet::from(names.map(|it| shorten(it, &names, 20)));
            assert_eq!(short.len(), 3, "{short:?}");
            assert!(
                short
                    .iter()
                    .all(|it| it.chars().count() == 20 && it.contains('…'))
            );
        }
    }
}
