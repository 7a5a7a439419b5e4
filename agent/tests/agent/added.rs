//! Origins that are added and removed while an agent runs.

use std::time::Duration;

use crate::support::Pop;
use crate::support::origin::{Origin, Reply};
use watchfire_table::TableVerdict;

#[test]
fn what_is_added_is_probed_and_kept_until_it_is_removed() {
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let address = origin.addr.to_string();
    let mut pop = Pop::new(1);
    let in_a_file =
        format!("[[origin]]\nname = \"filed\"\naddress = \"{address}\"\ninterval = \"500ms\"\n");
    pop.start_with(&in_a_file);
    let patience = Duration::from_secs(30);
    pop.wait_for(TableVerdict::Up, 1, patience);

    let ask = |pop: &Pop, verb: &[&str]| {
        let output = pop.agents[0].cli(&[&["origin"], verb].concat());
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    };
    let add = |name, key| ["add", name, address.as_str(), "interval=500ms", key];
    for name in ["one", "two"] {
        let (code, said) = ask(&pop, &add(name, "expect=200"));
        assert_eq!(code, Some(0), "{said}");
    }
    pop.wait_for(TableVerdict::Up, 3, patience);

    // What a file could not hold is refused, and hurts nothing.
    for (name, key, what) in [
        ("three", "colour=red", "unknown field `colour`"),
        ("filed", "path=/other", "is defined differently"),
    ] {
        let (code, said) = ask(&pop, &add(name, key));
        assert_eq!(code, Some(2), "{said}");
        assert!(said.contains(what), "{said}");
    }
    let (_, listed) = ask(&pop, &["added"]);
    assert_eq!(listed, format!("one {address}\ntwo {address}\n"));
    let status = pop.agents[0].status();
    assert_eq!(status["origins_added"], 2);
    let why = pop.agents[0].text(&["why", "two"]);
    assert!(why.contains("added to this agent at run time"), "{why}");
    assert_eq!(pop.agents[0].status()["files_held"], serde_json::json!([]));

    // An agent's own file that is broken for now is no matter of it, and is not read.
    pop.agents[0].edit("[origins]", "[origns]");
    let socket = pop.agents[0].home.join("admin.sock");
    let by_socket = ["--socket", socket.to_str().unwrap()];
    for verb in [&add("three", "rise=1")[..], &["remove", "three"]] {
        let output = crate::support::watchfire(&[&["origin"], verb, &by_socket].concat());
        assert!(output.status.success(), "{output:?}");
    }
    pop.agents[0].edit("[origns]", "[origins]");

    // Killed, and somebody damages the file: what it held last counts, and can be changed.
    pop.agents[0].kill();
    let file = pop.agents[0].home.join("state/node-0.added.toml");
    assert!(file.exists());
    std::fs::write(&file, [0xff; 99]).unwrap();
    pop.agents[0].start();
    pop.wait_for(TableVerdict::Up, 3, patience);

    // Its table is there before it answers.
    while ask(&pop, &["added"]).0 != Some(0) {
        std::thread::sleep(Duration::from_millis(50));
    }
    // The last one may go, too, without being asked for twice.
    for name in ["one", "two"] {
        assert_eq!(ask(&pop, &["remove", name]).0, Some(0));
    }
    pop.wait_for(TableVerdict::Up, 1, patience);
    let (code, said) = ask(&pop, &["remove", "filed"]);
    assert_eq!(code, Some(2), "{said}");
}
