//! Runs the tests of the proxy integrations in `tools/proxies`, which start the real proxies.

use std::path::Path;
use std::process::Command;

use watchfire_testkit::can_sandbox;

use crate::support::WATCHFIRE;

fn run(module: &str) {
    if !can_sandbox() {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/proxies/run.py");
    let status = Command::new("python3")
        .arg("-B")
        .arg(script)
        .args(["test", module])
        .env("WATCHFIRE", WATCHFIRE)
        .env("WATCHFIRE_LIBRARY_DIR", crate::library::build_library_dir())
        .status()
        .unwrap();
    assert!(status.success(), "{module} failed");
}

macro_rules! modules {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            run(concat!("test_", stringify!($name)));
        }
    )*};
}

modules!(nginx haproxy agent_check envoy varnish serve each_address paths restarts follow on_call);
