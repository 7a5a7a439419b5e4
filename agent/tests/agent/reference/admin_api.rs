//! The OpenAPI document of a running agent is the reference of the admin API.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::support::Pop;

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

fn members(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|it| it.values())
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn every_route_parameter_and_field_has_a_description() {
    let document = fetch_document();
    let mut items = Vec::new();
    for operation in members(&document["paths"]).flat_map(members) {
        assert!(operation["summary"].is_string(), "{operation}");
        items.extend(members(&operation["responses"]).chain(elements(&operation["parameters"])));
    }
    for schema in members(&document["components"]["schemas"]) {
        let parts = elements(&schema["allOf"]).iter().chain([schema]);
        items.extend(
            parts
                .flat_map(|part| members(&part["properties"]))
                .chain([schema]),
        );
    }
    assert!(items.len() > 300, "{} items", items.len());
    for item in items {
        // A nullable reference has its description in one of its alternatives.
        let mut candidates = elements(&item["oneOf"]).iter().chain([item]);
        assert!(candidates.any(|it| it["description"].is_string()), "{item}");
    }
}
