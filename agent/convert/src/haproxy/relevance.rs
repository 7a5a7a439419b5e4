//! Finds the environment variables that affect a server or its check.
//!
//! A configuration also takes passwords from the environment, and the recorded variables end up in
//! files that operators distribute. A variable can act through conditions, `setenv` and inherited
//! sections, so its relevance is measured by converting without it.

use std::collections::{BTreeMap, HashSet};

use crate::converted::{Converted, ConvertedOrigin};

/// Removes each of `variables` without which `text` is still converted to `expected`.
pub(crate) fn retain_relevant(
    variables: &mut BTreeMap<String, String>,
    text: &str,
    expected: &Converted,
) {
    let names = Vec::from_iter(variables.keys().cloned());
    let mut groups = vec![&names[..]];
    while let Some(group) = groups.pop().filter(|group| !group.is_empty()) {
        let mut others = variables.clone();
        others.retain(|name, _| group.binary_search(name).is_err());
        let converted = super::read(text, &|name| others.get(name).cloned());
        if converted.is_ok_and(|converted| is_equivalent(&converted, expected)) {
            *variables = others;
        } else if group.len() > 1 {
            groups.extend(group.chunks(group.len().div_ceil(2)));
        }
    }
}

fn is_equivalent(a: &Converted, b: &Converted) -> bool {
    fn definition(origin: &ConvertedOrigin) -> impl PartialEq {
        let address = (&origin.server.host, origin.server.port);
        (
            &origin.name,
            address,
            &origin.keys,
            &origin.checks,
            &origin.disabled_reason,
        )
    }
    // The remarks distinguish a known value from an assumed one that has the same effect.
    let known: HashSet<_> = b.findings.iter().collect();
    let has_new_remark = a.findings.iter().any(|remark| !known.contains(remark));
    !has_new_remark
        && a.origins
            .iter()
            .map(definition)
            .eq(b.origins.iter().map(definition))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_variables_of_servers_and_checks_remain() {
        let text = r#"
global
    setenv HEALTH "/${PREFIX}"
    setenv COPY "${SECRET_COPIED}"
userlist operators
    user admin insecure-password "${SECRET_USER}"
listen stats
.if defined(SECRET_STATS)
    stats auth "admin:${SECRET_STATS}"
.endif
backend unused
    option httpchk GET "/${SECRET_UNUSED}"
backend shop
    option httpchk GET "${HEALTH}"
    http-request set-header X-Token "${COPY}" # "${SECRET_COMMENT}"
    server s1 192.0.2.1:${PORT} check cookie "${SECRET_COOKIE}"
.if defined(SECOND)
    server s2 192.0.2.2:80 check
.endif
"#;
        let is_in_name = |c: char| c.is_ascii_uppercase() || c == '_';
        let names = text.split(|c| !is_in_name(c));
        let mut variables = BTreeMap::from_iter(names.map(|name| (name.into(), "81".to_owned())));
        let expected = super::super::read(text, &|name| variables.get(name).cloned()).unwrap();
        retain_relevant(&mut variables, text, &expected);
        assert_eq!(
            Vec::from_iter(variables.keys()),
            ["PORT", "PREFIX", "SECOND"]
        );
    }
}
