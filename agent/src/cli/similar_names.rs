//! Explains that a `--name` pattern matches no origin, and suggests similar names.

use glob::Pattern;
use watchfire_api::AdminCall;
use watchfire_config::pattern::matches_name;

use super::client::ClientOptions;

const SUGGESTIONS: usize = 5;

/// Prints a note with similar names if `pattern` matches no configured origin. Returns whether it did.
pub(super) fn warn_if_unmatched(client: &ClientOptions, pattern: &str) -> bool {
    let names: Option<Vec<String>> = client.fetch(&AdminCall::Origins).ok();
    let note = names.and_then(|names| describe_mismatch(pattern, &names));
    note.inspect(|note| errln!("{note}")).is_some()
}

fn describe_mismatch(pattern: &str, names: &[String]) -> Option<String> {
    let glob = Pattern::new(pattern).ok()?;
    if names.iter().any(|name| matches_name(&glob, name)) {
        return None;
    }
    let text = pattern.trim_matches(['*', '?']).to_lowercase();
    let limit = (text.len() / 4).clamp(1, 3);
    let rank = |name: &str| {
        let name = name.to_lowercase();
        if name.contains(&text) {
            return Some(0);
        }
        let parts = name
            .split('/')
            .chain([&*name])
            .chain(name.get(..text.len()));
        let near = parts.filter(|part| part.len().abs_diff(text.len()) <= limit);
        near.map(|part| strsim::osa_distance(part, &text))
            .min()
            .filter(|it| *it <= limit)
    };
    let mut similar = Vec::from_iter(names.iter().filter_map(|it| Some((rank(it)?, it.as_str()))));
    similar.sort_unstable();
    let best = similar.iter().take_while(|it| it.0 == similar[0].0);
    let help = match Vec::from_iter(best.take(SUGGESTIONS).map(|it| it.1)).join(", ") {
        names if names.is_empty() => "`watchfire table dump` lists the origins".to_owned(),
        names => format!("try one of these: {names}"),
    };
    Some(format!(
        "note: no configured origin matches \"{pattern}\"; the pattern must match the whole name, \
         as in 'shop/*'\n  help: {help}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_misspellings_of_a_name_lead_to_it() {
        let names = ["checkout/s1", "checkout/s2", "shop/a"].map(String::from);
        for (pattern, help) in [
            ("s1", ": checkout/s1"),
            ("Checkout", ": checkout/s1, checkout/s2"),
            ("chekcout/*", ": checkout/s1, checkout/s2"),
            ("chekout/s2", ": checkout/s2"),
            ("billing", "lists the origins"),
        ] {
            let note = describe_mismatch(pattern, &names).unwrap();
            assert!(note.ends_with(help), "{pattern}: {note}");
        }
        assert_eq!(describe_mismatch("*/s1", &names), None);
    }
}
