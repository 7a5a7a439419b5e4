//! Matches origin names against glob patterns such as `shop-*`.

use glob::Pattern;

/// Returns whether `name` matches `pattern`. A pattern that equals the name always matches, even if
/// it contains glob characters, such as the brackets in `[::1]:80`.
pub fn matches_name(pattern: &Pattern, name: &str) -> bool {
    pattern.as_str() == name || pattern.matches(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_matches_itself() {
        for (pattern, name, expected) in [
            ("a/[::1]:9", "a/[::1]:9", true),
            ("a/[::1]:9", "a/x:9", false),
            ("a/*", "a/[::1]:9", true),
            ("shop-[12]", "shop-2", true),
            ("shop-[12]", "shop-3", false),
        ] {
            let pattern = Pattern::new(pattern).expect("a pattern");
            assert_eq!(matches_name(&pattern, name), expected, "{pattern} {name}");
        }
    }
}
