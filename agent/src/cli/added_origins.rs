//! `watchfire origin add`, `remove` and `added`: manage the origins of one agent at run time.

use clap::Args;
use serde_json::{Map, Value as Json};
use watchfire_api::{AddedOrigin, AdminCall, NewOrigin, OriginQuery};

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::request::send_and_print_result;

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire origin add shop-1 192.0.2.10:8080 path=/health rise=1\n\n\
                        Exit status:\n  \
                        0  the origin was added\n  \
                        2  the origin was rejected, or the agent is unreachable")]
pub(super) struct Add {
    /// Name of the origin, which the proxy uses to look up the verdict
    name: String,
    /// IP address or host name of the origin, with a port, such as 192.0.2.10:8080
    address: String,
    /// Origin keys as in an origins file, such as path=/health; quotes around string values are
    /// optional
    #[arg(value_name = "KEY=VALUE", value_parser = parse_key_value)]
    keys: Vec<(String, Json)>,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Args)]
#[command(after_help = "Exit status:\n  \
                        0  the origin was removed\n  \
                        2  no origin with that name was added to this agent, or the agent is \
                        unreachable")]
pub(super) struct Remove {
    /// Name of the origin to remove
    name: String,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn add_origin(options: &Add) -> Result<(), Failure> {
    let origin = NewOrigin {
        name: options.name.clone(),
        address: options.address.clone(),
        keys: options.keys.iter().cloned().collect(),
    };
    send_and_print_result(&options.client, &AdminCall::Add(Box::new(origin)))
}

pub(super) fn remove_added_origin(options: &Remove) -> Result<(), Failure> {
    let origin = options.name.clone();
    send_and_print_result(&options.client, &AdminCall::Remove(OriginQuery { origin }))
}

pub(super) fn list_added_origins(client: &ClientOptions) -> Result<(), Failure> {
    let answer: Json = client.fetch(&AdminCall::Added)?;
    if client.format.json {
        return print_json(&serde_json::json!({ "added": answer }));
    }
    let all: Vec<AddedOrigin> = serde_json::from_value(answer)?;
    if all.is_empty() {
        outln!("no origins have been added to this agent at run time");
    }
    for AddedOrigin { name, address } in all {
        outln!("{name} {address}");
    }
    Ok(())
}

/// Parses a `KEY=VALUE` argument, such as `rise=2`, `path=/health` or `headers={ A = "b" }`.
///
/// A value that is a TOML array, table or quoted string is parsed as TOML. Any other value,
/// including a number, is passed to the agent as a string.
fn parse_key_value(text: &str) -> Result<(String, Json), String> {
    let (key, value) = text
        .split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .ok_or("expected KEY=VALUE, such as path=/health")?;
    let read: Option<Map<String, Json>> = toml::from_str(&format!("it = {value}")).ok();
    let read = read.and_then(|mut read| read.remove("it"));
    let read = read.filter(|read| read.is_array() || read.is_object() || read.is_string());
    let value = read.unwrap_or_else(|| Json::String(value.to_owned()));
    Ok((key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_parse_as_toml_and_strings_need_no_quotes() {
        for (text, value) in [
            ("k=/health", json!("/health")),
            ("k=\"a b\"", json!("a b")),
            ("k=2", json!("2")),
            ("k=500ms", json!("500ms")),
            ("k={ A = \"b=c\" }", json!({ "A": "b=c" })),
            ("k=", json!("")),
        ] {
            assert_eq!(parse_key_value(text), Ok(("k".to_owned(), value)), "{text}");
        }
        assert!(parse_key_value("health").is_err() && parse_key_value("=1").is_err());
    }
}
