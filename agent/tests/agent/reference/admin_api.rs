//! `admin-api.md`, from the OpenAPI document of a running agent.

use std::process::Command;
use std::time::Duration;

use regex::Regex;
use serde_json::Value;

use super::{Markdown, prose};
use crate::support::Pop;

const INTRODUCTION: &str = r#"
# Admin API

Each agent serves a JSON API over HTTP on its Unix socket (`admin.socket`). If `admin.listen` is set,
the agent also serves the API on that TCP address, without TLS. The `watchfire` subcommands and the
status page are clients of this API. The route `GET /openapi.json` returns the OpenAPI document from
which this page is generated.

```sh
curl --unix-socket /run/watchfire/admin.sock http://localhost/v1/status
curl --unix-socket /run/watchfire/admin.sock http://localhost/v1/overrides \
  -H 'Content-Type: application/json' \
  -d '{"op": "drain", "names": ["shop-1"], "for_ms": 3600000, "why": "maintenance"}'
```

New versions may add routes and response fields, so a client should ignore fields that it does not
know. A *timestamp* is an integer in Unix milliseconds. For a duration, the suffix `_s`, `_ms` or
`_us` gives the unit. `T[]` is an array of `T`, and `T?` is `T` or null.

## Access

`GET` routes require read access, and all other routes require write access.

| listener | client | access |
| --- | --- | --- |
| Unix socket | root or the agent's own user | read and write |
| Unix socket | a member of the group `admin.group` | read |
| TCP | a client that sends the token from `admin.token_file` | read and write |
| TCP | a client that sends the read-only key that `watchfire page` prints | read |

A TCP client sends its token or key in the header `Authorization: Bearer TOKEN`. The agent accepts a
browser's request only if the URL names `localhost` or a loopback address. The agent also rejects
browser requests that come from another site's page.

## Errors

The body of an error response is a JSON object whose `error` field contains the error message.

| status | meaning |
| --- | --- |
| 400 | A parameter or the request body is invalid, or the agent rejected the operation. |
| 401 | A TCP request has no valid token. |
| 403 | The client lacks write access, or the agent rejected a browser's request. |
| 404 | The route or the requested origin does not exist. |
| 405 | The route does not support the HTTP method. |
| 413 | The request body exceeds the [size limit](limits.md). |
| 503 | The agent is shutting down. |
"#;

fn fetch_document() -> Value {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.start();
    let fetch = || {
        Command::new("curl")
            .args(["-sSf", "http://localhost/openapi.json", "--unix-socket"])
            .arg(agent.home.join("admin.sock"))
            .output()
            .unwrap()
    };
    agent.wait("its admin API", Duration::from_secs(30), || {
        fetch().status.success()
    });
    serde_json::from_slice(&fetch().stdout).unwrap()
}

/// Returns the members of a JSON object, sorted by key.
fn members(object: &Value) -> Vec<(&String, &Value)> {
    let mut members: Vec<_> = object.as_object().into_iter().flatten().collect();
    members.sort_by_key(|(key, _)| *key);
    members
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the description of `item`. A nullable reference has it in one of its alternatives.
fn description(item: &Value) -> String {
    let mut candidates = [item].into_iter().chain(elements(&item["oneOf"]));
    let text = candidates.find_map(|it| it["description"].as_str());
    prose(text.unwrap_or_else(|| panic!("no description in {item}")))
}

fn type_name(schema: &Value) -> String {
    if let Some(path) = schema["$ref"].as_str() {
        let name = path.rsplit('/').next().unwrap();
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let name = |kind: &Value| match kind.as_str().unwrap() {
        "array" => format!("{}[]", type_name(&schema["items"])),
        "object" => format!("map of {}", type_name(&schema["additionalProperties"])),
        other => other.to_owned(),
    };
    let mut names: Vec<String> = match &schema["type"] {
        Value::Null => elements(&schema["oneOf"]).iter().map(type_name).collect(),
        Value::Array(kinds) => kinds.iter().map(name).collect(),
        kind => vec![name(kind)],
    };
    assert!(!names.is_empty(), "no type in {schema}");
    names.sort_by_key(|name| name == "null");
    names.join(" or ").replace(" or null", "?")
}

/// Returns the list item of a field or parameter, without the unit that its name or `kind` shows.
fn field(name: &str, kind: &str, text: &str) -> String {
    let kind = if text.contains(", in Unix milliseconds") {
        kind.replace("integer", "timestamp")
    } else {
        kind.to_owned()
    };
    let unit = Regex::new(r", in (Unix milli|milli|micro)?seconds").unwrap();
    let has_unit = ["_s", "_ms", "_us"].iter().any(|it| name.ends_with(it));
    let text = if has_unit {
        unit.replace(text, "")
    } else {
        text.into()
    };
    format!("`{name}` ({kind}): {text}")
}

fn route(title: &str, operation: &Value, page: &mut Markdown) {
    let body = |of: &Value| Some(type_name(of.pointer("/content/application~1json/schema")?));
    page.block(&format!("### {title}"));
    page.block(&prose(operation["summary"].as_str().unwrap()));
    if operation["description"].is_string() {
        page.block(&description(operation));
    }
    let parameters = elements(&operation["parameters"]).iter().map(|it| {
        let mut kind = type_name(&it["schema"]).replace('?', "");
        if it["required"] == true {
            kind += ", required";
        }
        let name = it["name"].as_str().unwrap();
        format!("Query {}", field(name, &kind, &description(it)))
    });
    let request = body(&operation["requestBody"]).map(|it| format!("Request body: {it}"));
    let responses = members(&operation["responses"]).into_iter();
    let responses = responses.map(|(status, response)| {
        let body = body(response).unwrap_or_else(|| "[error](#errors)".to_owned());
        format!("Response {status} ({body}): {}", description(response))
    });
    page.list(parameters.chain(request).chain(responses));
}

fn schema(name: &str, schema: &Value, page: &mut Markdown) {
    page.block(&format!("### {name}"));
    page.block(&description(schema));
    let parts = [schema].into_iter().chain(elements(&schema["allOf"]));
    let fields = parts.flat_map(|part| members(&part["properties"]));
    page.list(fields.map(|(name, it)| field(name, &type_name(it), &description(it))));
}

#[test]
fn reference_is_current() {
    let document = fetch_document();
    let source = "the doc comments in agent/api/ and agent/daemon/src/admin/handlers.rs";
    let mut page = Markdown::new(source, INTRODUCTION);
    page.block("## Routes");
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let title = format!("{} {path}", method.to_uppercase());
            route(&title, operation, &mut page);
        }
    }
    page.block("## Schemas");
    for (name, definition) in members(&document["components"]["schemas"]) {
        schema(name, definition, &mut page);
    }
    page.assert_committed("admin-api.md");
}
