//! The steps that follow every converter: unique names, absolute paths and validation.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use watchfire_config::followed::Mounts;
use watchfire_config::limits::FILE_BYTES;
use watchfire_config::{ConfigError, OriginDefaults, Source};

use crate::converted::{Converted, ConvertedOrigin, Program};
use crate::keys::{KeyValues, ValueId};
use crate::remark::{Remark, SPLIT_HINT, printable};
use crate::write;

/// The keys whose value is the path of a file.
pub const PATH_KEYS: [&str; 4] = [
    "ca_file",
    "client_certificate",
    "client_key",
    "headers_file",
];

/// The paths at which distributions keep the system's CA certificates.
const SYSTEM_CA_PATHS: [&str; 8] = [
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/cert.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-bundle.crt",
    "/etc/ssl/certs/ca-certificates.crt",
];

/// The maximum number of additional remarks that are listed in the error when no origin was
/// converted. Further remarks are only counted.
const REMARKS_LISTED: usize = 20;

/// Post-processes the origins that were converted from the file at `path`: makes names unique,
/// makes paths absolute and comments out invalid origins. Fails if there is no server.
pub(super) fn finish(
    mut converted: Converted,
    program: Program,
    path: &Path,
) -> Result<Converted, ConfigError> {
    rename_duplicates(&mut converted);
    make_paths_absolute(&mut converted, path);
    use_system_roots(&mut converted);
    converted.find_avoidance_obstacles();
    comment_out_undecodable(&mut converted);
    validate(&mut converted, program, path)?;
    if converted.origins.is_empty() && converted.findings.is_empty() {
        let unexplained = converted.uncovered.first().map(|it| {
            let (server, cause) = (&it.server, &it.cause);
            let message = format!("no origin was created for {server}, because {cause}");
            Remark::new(1, message, "define the origins by hand")
        });
        converted.findings.extend(unexplained);
    }
    let mut seen = HashSet::new();
    converted.findings.retain(|it| seen.insert(it.clone()));
    converted.findings.sort_by_key(|remark| remark.line);
    for remark in &mut converted.findings {
        remark.message = printable(&remark.message);
        remark.help = printable(&remark.help);
    }
    if converted.origins.is_empty() && converted.uncovered.is_empty() {
        return Err(nothing_converted(&converted.findings, program, path));
    }
    Ok(converted)
}

fn nothing_converted(remarks: &[Remark], program: Program, path: &Path) -> ConfigError {
    let name = program.name();
    let mut message = format!("found no {name} health check to convert");
    let Some((first, rest)) = remarks.split_first() else {
        let hint = format!(
            "check that this is the {name} configuration that defines the servers and their checks"
        );
        return ConfigError::for_file(path, message, hint);
    };
    message = format!("{message}: {}", first.message);
    let mut hint = vec![first.help.clone()];
    let listed = rest.iter().take(REMARKS_LISTED);
    hint.extend(listed.map(|it| format!("  line {}: {}", it.line, it.message)));
    if rest.len() > REMARKS_LISTED {
        hint.push(format!("  and {} more", rest.len() - REMARKS_LISTED));
    }
    ConfigError::for_file(path, message, hint.join("\n")).at_line(first.line)
}

/// Makes origin names unique by appending a number to each duplicate.
fn rename_duplicates(converted: &mut Converted) {
    // The value is the highest number that was tried for the name, or 0 before its first use.
    let names = converted.origins.iter().map(|it| (it.name.clone(), 0));
    let mut numbers: HashMap<String, usize> = names.collect();
    for (index, origin) in converted.origins.iter_mut().enumerate() {
        let name = &origin.name;
        let mut number = numbers[name] + 1;
        if number == 1 {
            numbers.insert(name.clone(), number);
            continue;
        }
        while numbers.contains_key(&format!("{name}-{number}")) {
            number += 1;
        }
        let renamed = format!("{name}-{number}");
        let remark = Remark::new(
            origin.line,
            format!("the name \"{name}\" is already in use, so this origin is named \"{renamed}\""),
            "give the two origins distinct names, and make the proxy look up those names",
        );
        let location = converted.locations.get(&index);
        converted.findings.push(locate(remark, location));
        numbers.insert(renamed.clone(), 1);
        numbers.insert(std::mem::replace(&mut origin.name, renamed), number);
    }
}

/// Makes the proxy's paths absolute ones of this process, so that the origins file works in any directory.
///
/// A path is resolved from the directory of `input`. It is resolved from the working directory
/// if the input is a pipe, or if the file exists only there.
fn make_paths_absolute(converted: &mut Converted, input: &Path) {
    let is_file = input != Path::new("-") && !input.starts_with("/dev");
    let (mounts, input) = (&converted.mounts, converted.mounts.to_proxy(input));
    let directory = input.parent().filter(|_| is_file).unwrap_or(Path::new(""));
    let resolve = |written: &str| -> PathBuf {
        let mut path = mounts.to_agent(&directory.join(written));
        if written.starts_with('/') {
            return path;
        } else if !path.exists() && Path::new(written).exists() {
            path = written.into();
        }
        std::path::absolute(&path).unwrap_or(path)
    };
    let mut resolved: HashMap<String, String> = HashMap::new();
    let origins = converted.origins.iter_mut();
    for keys in origins.flat_map(ConvertedOrigin::key_sets_mut) {
        for key in PATH_KEYS {
            if let Some(path) = keys.text(key) {
                let absolute = resolved
                    .entry(path.to_owned())
                    .or_insert_with(|| resolve(path).to_string_lossy().into_owned());
                keys.set(key, absolute.clone());
            }
        }
    }
}

/// Removes a `ca_file` that is the system's bundle. A check trusts those certificates by default,
/// and the bundle has more certificates than `ca_file` accepts.
fn use_system_roots(converted: &mut Converted) {
    // A proxy in a chroot has its own copy of the bundle.
    let mounts = converted.mounts.iter();
    let root = mounts.filter(|(inner, _)| inner.parent().is_none());
    let root = Mounts::from_iter(root.map(|(inner, outer)| (inner.into(), outer.into())));
    let bundles = SYSTEM_CA_PATHS.map(|bundle| root.to_agent(bundle.as_ref()));
    let is_system = |path: &str| bundles.iter().any(|bundle| bundle == Path::new(path));
    let origins = converted.origins.iter_mut();
    for keys in origins.flat_map(ConvertedOrigin::key_sets_mut) {
        if keys.text("ca_file").is_some_and(is_system) {
            keys.remove("ca_file");
        }
    }
}

/// Comments out each origin whose name or values came from input that is not valid UTF-8.
fn comment_out_undecodable(converted: &mut Converted) {
    for (index, origin) in active(&mut converted.origins) {
        let key = match origin.name.contains(char::REPLACEMENT_CHARACTER) {
            true => Some("name"),
            false => origin.key_sets().find_map(KeyValues::undecodable),
        };
        if let Some(key) = key {
            let message = format!("the value of {key} is not valid UTF-8");
            let help = "save the configuration as UTF-8, or correct the value";
            let remark = comment_out(origin, &message, help);
            let location = converted.locations.get(&index);
            converted.findings.push(locate(remark, location));
        }
    }
}

/// Returns the origins that are not commented out, with their indexes.
fn active(origins: &mut [ConvertedOrigin]) -> impl Iterator<Item = (usize, &mut ConvertedOrigin)> {
    let all = origins.iter_mut().enumerate();
    all.filter(|(_, origin)| origin.disabled_reason.is_none())
}

/// Prefixes the message of `remark` with `location`, the `FILE:LINE` in an included file, if given.
fn locate(mut remark: Remark, location: Option<&String>) -> Remark {
    if let Some(location) = location {
        remark.message = format!("{location}: {}", remark.message);
    }
    remark
}

fn comment_out(origin: &mut ConvertedOrigin, message: &str, help: &str) -> Remark {
    let message = printable(message);
    let remark = Remark::new(
        origin.line,
        format!("{message}; the origin is commented out"),
        format!("{help}, then uncomment the origin"),
    );
    origin.disabled_reason = Some(message);
    remark
}

/// Comments out the origins that the agent would reject, because one invalid origin invalidates
/// the whole file.
fn validate(converted: &mut Converted, program: Program, path: &Path) -> Result<(), ConfigError> {
    let parse = |text: String| {
        let source = Source::from_text(&path.with_file_name("origins.toml"), text);
        let parsed = watchfire_config::parse(&source, &OriginDefaults::default());
        let errors = parsed.err().unwrap_or_default();
        errors.into_iter().next().map_or(Ok(()), Err)
    };
    let parse_file = |converted: &Converted| {
        let text = write::file(converted, program, path);
        match text.len() as u64 > FILE_BYTES {
            true => Err(format!("it is larger than {} MiB", FILE_BYTES >> 20)),
            false => parse(text).map_err(|error: ConfigError| error.message),
        }
    };
    if parse_file(converted).is_ok() {
        return Ok(());
    }
    // An oversized value that many origins inherit is parsed only once.
    let mut invalid: HashMap<(&str, ValueId), ConfigError> = HashMap::new();
    for (index, origin) in active(&mut converted.origins) {
        let large: Vec<_> = origin.key_sets().flat_map(KeyValues::large).collect();
        let known = large.iter().find_map(|value| invalid.get(value)).cloned();
        let error = known.or_else(|| {
            let text = write::origin_alone(origin);
            let error = parse(text.clone()).err()?;
            let line = error.line.and_then(|line| text.lines().nth(line - 1));
            let key = line.and_then(|line| Some(line.split_once(" = ")?.0));
            let mut values = large.iter().filter(|(name, _)| Some(*name) == key);
            if let (Some(value), None, []) = (values.next(), values.next(), &*origin.checks) {
                invalid.insert(value.clone(), error.clone());
            }
            Some(error)
        });
        if let Some(error) = error {
            let remark = comment_out(origin, &error.message, &error.hint);
            let location = converted.locations.get(&index);
            converted.findings.push(locate(remark, location));
        }
    }
    parse_file(converted).map_err(|message| {
        let message = format!("the agent would reject the converted file: {message}");
        ConfigError::for_file(path, message, SPLIT_HINT)
    })
}
