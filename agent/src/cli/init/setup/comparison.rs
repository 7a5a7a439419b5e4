//! Compares the files that `init` has converted with those that the running proxy loads.

use std::path::{Path, PathBuf};

use watchfire_convert::{Converted, Input, Options, Program};
use watchfire_daemon::credentials::service_user::HIDDEN_DIRS;

use super::gap::{Gap, format_paths};
use super::instance::Instance;
use super::invocation::read_file;
use super::process::is_same_file;

/// The remedy if `init` cannot tell which files the proxy uses.
const DESCRIBE: &str = "check the files, and add both --proxy-program and --proxy-unit";

/// Returns the files that were `converted`, without the directories and the symlinks that have led to them.
pub(super) fn list_read_files(converted: &Converted) -> Vec<&Path> {
    let all = &converted.dependencies;
    let includes = all.iter().filter_map(|file| file.included_at.as_ref());
    let links = Vec::from_iter(includes.map(|include| &include.0));
    let paths = all.iter().map(|file| &file.path);
    let paths = paths.filter(|path| path.is_file() && !links.contains(path));
    paths.map(PathBuf::as_path).collect()
}

/// Returns a gap if the command line of `instance` has other files than `given`, or another order.
pub(super) fn compare_arguments(instance: &Instance, given: &[&Path]) -> Option<Gap> {
    let (arguments, process, pid) = (&instance.arguments, &instance.process, instance.process.pid);
    let mut files = instance.list_files();
    let option = match instance.proxy {
        Program::Haproxy => None,
        Program::Nginx => arguments.find_directive("include").map(|_| "-g"),
        Program::Envoy => arguments.last("--config-yaml").map(|_| "--config-yaml"),
        Program::Varnish => {
            // Varnish uses the last VCL, and only compiles the others.
            files = Vec::from_iter(files.pop());
            arguments.last("-I").map(|_| "-I")
        }
    };
    if let Some(option) = option {
        let cause = format!("the option {option} of process {pid} can load another configuration");
        return Some(Gap::new(cause, DESCRIBE));
    }
    if instance.proxy == Program::Nginx && process.has_truncated_title() {
        let cause = format!("nginx has truncated the command line of process {pid}");
        return Some(Gap::new(cause, DESCRIBE));
    }
    let mut pairs = files.iter().zip(given);
    let is_equal = files.len() == given.len() && pairs.all(|(own, it)| instance.finds(own, it));
    // Envoy's bootstrap file is not converted together with the file of its clusters.
    if is_equal || instance.proxy == Program::Envoy {
        return None;
    }
    let mounts = process.find_mounts();
    let paths = match instance.proxy {
        Program::Haproxy => &instance.paths,
        _ => &files,
    };
    let locate = |path: &PathBuf| match instance.finds(path, path) {
        true => path.clone(),
        false => mounts.to_agent(path),
    };
    let paths = format_paths(paths.iter().map(locate));
    Some(Gap::new(
        format!("process {pid} loads {paths}, which differs from the files given with --from"),
        format!(
            "delete the origins that were converted, or their [[origins.follow]] in agent.toml, and run \
             `watchfire init` again with --from {paths}"
        ),
    ))
}

/// Returns a gap if nginx or Varnish includes other files than the conversion of `file` has. Both resolve
/// an `include` from the path by which they know the main file, which can be another link to it.
pub(super) fn compare_includes(
    instance: &Instance,
    file: &Path,
    converted: &Converted,
    settings: &Options,
) -> Option<Gap> {
    let main = instance.paths.last()?;
    let mut settings = settings.clone();
    match instance.proxy {
        Program::Nginx if std::path::absolute(file).ok()? != *main => {}
        Program::Varnish => settings.vcl_path = Some(instance.vcl_path.clone()),
        _ => return None,
    }
    let own = Input::read(std::slice::from_ref(main))
        .and_then(|input| input.convert_with(instance.proxy, &settings));
    let list_files = |converted: &Converted| {
        let paths = converted.dependencies.iter().map(|it| it.path.clone());
        Vec::from_iter(paths.filter(|path| path.exists()))
    };
    let (own, given) = (own.as_ref().map(list_files), list_files(converted));
    let own = own.unwrap_or_default();
    let lacks = |list: &[PathBuf], path: &Path| {
        !list.iter().any(|it| it == path) && !list.iter().any(|it| is_same_file(it, path))
    };
    let pid = instance.process.pid;
    let cause = match own.iter().find(|path| lacks(&given, path)) {
        Some(path) => {
            let path = path.display();
            format!("process {pid} includes {path}, which was not converted")
        }
        None => {
            let path = given.iter().rfind(|path| lacks(&own, path))?.display();
            format!("{path} was converted, but process {pid} does not include it")
        }
    };
    let mut remedy = format!(
        "run `watchfire init` again with --from {}",
        format_paths([main])
    );
    if instance.proxy != Program::Nginx {
        remedy.insert_str(0, "start each included path with `./` or `/`, and ");
    }
    Some(Gap::new(cause, remedy))
}

/// Returns a gap if the mount namespace of `instance` has another file at a path that the steps depend on.
pub(super) fn compare_namespaces(instance: &Instance, converted: &Converted) -> Option<Gap> {
    if instance.process.shares_namespace("mnt") {
        return None;
    }
    let mut paths = instance.paths.clone();
    let included = converted.dependencies.iter();
    let included = included.filter(|it| it.included_at.is_some());
    paths.extend(included.flat_map(|it| std::path::absolute(&it.path)));
    match instance.proxy {
        Program::Haproxy => {
            let sockets = converted.layout.admin_sockets.iter();
            let sockets = sockets.map(|socket| Path::new(&socket.path));
            // The steps use no socket in a directory that Watchfire's own units hide.
            let is_usable = |path: &&Path| {
                path.is_absolute() && !HIDDEN_DIRS.iter().any(|it| path.starts_with(it))
            };
            let directories = sockets.filter(is_usable).filter_map(Path::parent);
            paths.extend(directories.map(Path::to_owned));
            paths.push("/run".into());
        }
        Program::Nginx => paths.push(instance.nginx.modules_dir(&instance.nginx_prefix())),
        Program::Envoy | Program::Varnish => {}
    }
    let differs = |path: &&PathBuf| {
        (path.exists() || instance.process.enter(path).exists()) && !instance.finds(path, path)
    };
    Some(describe_other_view(instance, paths.iter().find(differs)?))
}

pub(super) fn describe_other_view(instance: &Instance, path: &Path) -> Gap {
    let (pid, path) = (instance.process.pid, path.display());
    Gap::new(
        format!("process {pid} has another {path} in its mount namespace"),
        "give --from the files that the proxy uses, and add --proxy-mount for each of its mounts",
    )
}

/// Returns a gap unless `nginx -s reload` would signal `instance`.
pub(super) fn check_pid_file(instance: &Instance, converted: &Converted) -> Option<Gap> {
    let file = (instance.arguments.find_directive("pid"))
        .or(converted.layout.nginx.pid.as_deref())
        .or(instance.nginx.option("--pid-path"))
        .unwrap_or("logs/nginx.pid");
    let file = instance.nginx_prefix().join(file);
    let pid = instance.process.pid;
    (!file.is_file() || read_file(&file).trim() != pid.to_string()).then(|| {
        Gap::new(
            format!(
                "no systemd service can reload process {pid}, and {} does not contain its ID",
                file.display()
            ),
            "restart nginx, or add --proxy-unit with a service that has ExecReload=",
        )
    })
}
