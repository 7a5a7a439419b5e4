//! Tests the routing rule with the same cases as the C library.

use crate::common::{rule_cases, temp_table, write_rule_table};
use watchfire_table::rule;
use watchfire_table::{PoolRule, Reader, StalePolicy, Usage};

fn parse_when_stale(word: &str) -> StalePolicy {
    match word {
        "last_resort" => StalePolicy::default(),
        "static" => StalePolicy::Static,
        "open" => StalePolicy::Open,
        other => panic!("{other}"),
    }
}

fn parse_usage(word: &str) -> Usage {
    match word {
        "use" => Usage::Use,
        "last" => Usage::TryLast,
        "not" => Usage::DoNotUse,
        other => panic!("{other}"),
    }
}

#[test]
fn the_routing_rule_passes_every_shared_case() {
    let (_folder, path) = temp_table();
    write_rule_table(&path);
    let reader = Reader::open(&path).expect("a table");
    for case in rule_cases() {
        let words: Vec<_> = case.split_whitespace().collect();
        let now_ns = match words[1] {
            "fresh" => Some(crate::common::RULE_FRESH_NS),
            "stale" => Some(crate::common::RULE_STALE_NS),
            _ => None,
        };
        let when = parse_when_stale(words[2]);
        if words[0] == "one" {
            let found = match now_ns {
                Some(now_ns) => reader.usage(words[3].as_bytes(), now_ns, when),
                None => rule::usage(None, when),
            };
            assert_eq!(found, parse_usage(words[4]), "{case}");
            continue;
        }
        let pool_rule = PoolRule {
            at_least: words[3].parse().expect("a number"),
            share_percent: words[4].parse().expect("a number"),
            when_stale: when,
        };
        let (names, expected): (Vec<_>, Vec<_>) = words[6..]
            .iter()
            .map(|word| word.split_once('=').expect("NAME=USAGE"))
            .map(|(name, usage)| (name.as_bytes(), parse_usage(usage)))
            .unzip();
        let mut found = vec![Usage::default(); names.len()];
        let panic = match now_ns {
            Some(now_ns) => reader.pool(&names, now_ns, &pool_rule, &mut found),
            None => rule::pool(&pool_rule, |_| None, &mut found),
        };
        assert_eq!(found, expected, "{case}");
        assert_eq!(panic, words[5] == "panic", "{case}");
    }
}
