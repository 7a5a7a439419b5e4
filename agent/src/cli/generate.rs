//! `watchfire generate`: writes the man pages, shell completions and agent.toml for a package.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use super::configure::EXAMPLE;
use super::output::Failure;

/// The commented-out `table.group` line of the example configuration, and the uncommented line that
/// replaces it in packages, which create that group. The two strings have the same length, so that
/// the comment after them stays aligned.
const READERS_GROUP_LINES: [&str; 2] = [
    "# group = \"watchfire-readers\"  ",
    "group = \"watchfire-readers\"    ",
];

#[derive(Args)]
pub(super) struct Options {
    /// Directory in which to create `man1/`, `completions/` and `agent.toml`
    folder: PathBuf,
}

pub(super) fn generate_package_files(
    options: &Options,
    mut command: Command,
) -> Result<(), Failure> {
    let [pages, completions] = ["man1", "completions"].map(|name| options.folder.join(name));
    for folder in [&pages, &completions] {
        let path = folder.display();
        fs::create_dir_all(folder)
            .map_err(|error| format!("failed to create the directory {path}: {error}"))?;
    }
    let config = EXAMPLE.replacen(READERS_GROUP_LINES[0], READERS_GROUP_LINES[1], 1);
    fs::write(options.folder.join("agent.toml"), config)?;
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut command, "watchfire", &completions)?;
    }
    clap_mangen::generate_to(command, &pages)?;
    // Remove the man pages of clap's automatic `help` subcommands, which have no useful content.
    for page in fs::read_dir(&pages)?.flatten() {
        if page.file_name().to_string_lossy().contains("-help") {
            fs::remove_file(page.path())?;
        }
    }
    Ok(())
}
