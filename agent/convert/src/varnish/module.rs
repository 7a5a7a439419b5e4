//! Finds the backends to which a VCL applies the VMOD.

use std::collections::HashSet;

use super::tokens::{Text, Token};
use crate::converted::Converted;

/// The position of `except` among the arguments of `watchfire.attach()`.
const EXCEPT_POSITION: usize = 2;

/// Records in `out` how the statements in `tokens` use the VMOD.
pub(super) fn find_uses(tokens: &[Token], out: &mut Converted) {
    let mut wrapped = HashSet::new();
    let mut attach = None;
    for (index, token) in tokens.iter().enumerate() {
        let Text::Word(word) = &token.text else {
            continue;
        };
        if word == "watchfire.pool" {
            out.uses_module = true;
        } else if word == "watchfire.attach" {
            out.uses_module = true;
            attach = Some(arguments(&tokens[index..]));
        } else if word.ends_with(".wrap") {
            wrapped.extend(find_argument(arguments(&tokens[index..]), "backend", 0));
        }
    }
    let except = attach
        .and_then(|arguments| find_argument(arguments, "except", EXCEPT_POSITION))
        .and_then(|pattern| glob::Pattern::new(pattern).ok());
    out.layout.has_dry_run = attach.is_some_and(|arguments| {
        find_argument(arguments, "dry_run", EXCEPT_POSITION + 1) == Some("true")
    });
    for origin in &mut out.origins {
        if wrapped.contains(origin.name.as_str()) {
            continue;
        }
        origin.server.lacks_module = attach.is_none();
        if except
            .as_ref()
            .is_some_and(|except| except.matches(&origin.name))
        {
            origin.server.obstacle = Some("`except` of `watchfire.attach()` matches the backend");
        }
    }
}

/// Returns the tokens between the parentheses of the call with which `call` starts.
fn arguments(call: &[Token]) -> &[Token] {
    let inside = call.get(2..).unwrap_or_default();
    let end = inside
        .iter()
        .position(|token| matches!(token.text, Text::Sign(')' | ';')));
    &inside[..end.unwrap_or(0)]
}

/// Returns the argument that is passed by `name` or at `position`, if it is a single token.
fn find_argument<'a>(arguments: &'a [Token], name: &str, position: usize) -> Option<&'a str> {
    let list = arguments.split(|token| matches!(token.text, Text::Sign(',')));
    list.enumerate().find_map(|(index, argument)| {
        let value = match argument {
            [value] if index == position => value,
            [key, _, value] if matches!(&key.text, Text::Word(key) if key == name) => value,
            _ => return None,
        };
        value.content()
    })
}
