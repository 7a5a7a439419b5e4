//! Detects the proxy that a configuration file belongs to, and lists the servers that keep its check.

use std::path::Path;

use watchfire_convert::{OwnCheck, OwnCheckCause, Program};

use crate::cli::transcript::escape_for_terminal;

/// Returns whether `file` has the suffix `.vcl`, which no other proxy than Varnish uses.
pub(super) fn is_vcl_file(file: &Path) -> bool {
    (file.extension()).is_some_and(|extension| extension.eq_ignore_ascii_case("vcl"))
}

/// Guesses from the name and path of `file` which proxy it configures.
pub(super) fn guess_from_name(file: &Path) -> Option<Program> {
    let name = file.file_name()?.to_string_lossy().to_lowercase();
    let path = file.to_string_lossy().to_lowercase();
    let named_in = |text: &str| {
        use Program::{Envoy, Haproxy, Nginx, Varnish};
        let mut programs = [Haproxy, Nginx, Envoy, Varnish].into_iter();
        programs.find(|program| text.contains(&program.name().to_lowercase()))
    };
    match name.rsplit_once('.').unwrap_or_default().1 {
        "vcl" => Some(Program::Varnish),
        "yaml" | "yml" | "json" => Some(Program::Envoy),
        "cfg" => Some(Program::Haproxy),
        "conf" => (named_in(&name).or_else(|| named_in(&path))).or(Some(Program::Nginx)),
        _ => named_in(&name).or_else(|| named_in(&path)),
    }
}

/// Prints the servers in `own_checks` by cause, with the remedies.
pub(super) fn print_own_checks(program: Program, own_checks: &[OwnCheck]) {
    let mut sorted: Vec<_> = own_checks.iter().collect();
    sorted.sort_by_key(|it| it.cause);
    let name = program.name();
    for servers in sorted.chunk_by(|a, b| a.cause == b.cause) {
        let (cause, remedy) = match servers[0].cause {
            OwnCheckCause::ConnectRule => (
                "a `connect` rule selects another port or address",
                "add the same `port` or `addr` to the servers, or use `watchfire sync haproxy --origin`",
            ),
            _ => ("`observe` needs it", "no action is needed"),
        };
        outln!("these servers keep {name}'s own check, because {cause}:");
        for server in servers {
            outln!("    {}", escape_for_terminal(&server.origin));
        }
        outln!("  help: {remedy}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_identifies_its_program() {
        for (file, program) in [
            ("/etc/haproxy/haproxy.cfg", Some(Program::Haproxy)),
            ("lb.CFG", Some(Program::Haproxy)),
            ("/usr/local/etc/haproxy.conf", Some(Program::Haproxy)),
            ("/etc/haproxy/lb.conf", Some(Program::Haproxy)),
            ("shop.conf", Some(Program::Nginx)),
            ("/etc/nginx/sites-enabled/default", Some(Program::Nginx)),
            ("/srv/nginx/envoy.yaml", Some(Program::Envoy)),
            ("config_dump.json", Some(Program::Envoy)),
            ("default.vcl", Some(Program::Varnish)),
            ("proxy.txt", None),
            ("-", None),
        ] {
            assert_eq!(guess_from_name(Path::new(file)), program, "{file}");
        }
    }
}
