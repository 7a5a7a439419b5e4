//! The packaged configuration, as `watchfire config example` prints it.

use std::path::Path;

use anyhow::{Context as _, Result};
use toml::{Table, Value};

use crate::shell;

/// Returns the example configuration that the agent binary `program` ships with.
pub(crate) fn load_example_config(program: &Path) -> Result<Table> {
    let text = shell::run(&[&program.to_string_lossy(), "config", "example"])?;
    text.parse()
        .context("failed to parse the output of `watchfire config example`")
}

/// Sets every key of `overlay` in `base`. A TOML table that exists in both is merged recursively.
pub(crate) fn merge_tables(base: &mut Table, overlay: Table) {
    for (key, value) in overlay {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(inner)), Value::Table(more)) => merge_tables(inner, more),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_replaces_its_keys_and_keeps_the_others() {
        let table = |text: &str| text.parse::<Table>().unwrap();
        let mut base = table("node = { name = 'a', capacity = 100 }\ndefaults.fall = 3");
        merge_tables(&mut base, table("node.name = 'b'\nprobe.threads = 2"));
        let merged = "node = { name = 'b', capacity = 100 }\ndefaults.fall = 3\nprobe.threads = 2";
        assert_eq!(base, table(merged));
    }
}
