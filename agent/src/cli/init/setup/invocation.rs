//! Interprets a proxy's command line, and the texts in its executable.
//!
//! `watchfire init` runs as root, so it reads an executable instead of running `nginx -V`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use watchfire_convert::Program;

/// The maximum number of bytes that are read from an executable or a bootstrap file.
const FILE_BYTES: u64 = 64 << 20;

const NGINX_TITLE: &str = "nginx: master process ";

/// Returns whether `name`, of an executable or a unit, is one that `proxy` usually has.
pub(super) fn has_name_of(proxy: Program, name: &str) -> bool {
    let words: &[&str] = match proxy {
        Program::Haproxy => &["haproxy", "hapee-lb"],
        Program::Nginx => &["nginx", "openresty", "tengine"],
        Program::Envoy => &["envoy"],
        Program::Varnish => &["varnish", "vinyl"],
    };
    words.iter().any(|word| name.contains(word))
}

/// Returns the start of the regular file at `path` as text, or an empty string.
pub(super) fn read_file(path: &Path) -> String {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut bytes = Vec::new();
    // Opening a FIFO would block.
    let file = std::fs::File::options()
        .read(true)
        .custom_flags(nix::libc::O_NONBLOCK)
        .open(path);
    if let Some(file) = file
        .ok()
        .filter(|file| file.metadata().is_ok_and(|it| it.is_file()))
    {
        // The caller treats an unreadable file as an unknown one.
        let _ = file.take(FILE_BYTES).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The settings that were compiled into an nginx.
#[derive(Debug, Default)]
pub(in crate::cli::init) struct NginxBuild {
    arguments: Vec<String>,
    pub(in crate::cli::init) has_pcre2: bool,
}

impl NginxBuild {
    pub(super) fn new(executable: &str) -> Self {
        let rest = executable
            .split_once("configure arguments:")
            .unwrap_or_default()
            .1;
        let line = rest.split(['\n', '\0']).next().unwrap_or_default();
        Self {
            arguments: line.split(' ').map(|word| word.replace('\'', "")).collect(),
            has_pcre2: executable.contains("pcre2_"),
        }
    }

    /// Returns the value of the configure option `name`.
    pub(in crate::cli::init) fn option(&self, name: &str) -> Option<&str> {
        let mut arguments = self.arguments.iter().rev();
        arguments.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    fn prefix(&self) -> &Path {
        Path::new(self.option("--prefix").unwrap_or("/usr/local/nginx"))
    }

    pub(in crate::cli::init) fn modules_dir(&self) -> PathBuf {
        self.prefix()
            .join(self.option("--modules-path").unwrap_or("modules"))
    }
}

/// The arguments of a proxy, without the program's name.
#[derive(Debug, Default)]
pub(in crate::cli::init) struct Arguments(Vec<String>);

impl Arguments {
    /// Returns `None` for the other processes of an nginx.
    pub(super) fn new(command_line: &[String]) -> Option<Self> {
        let (name, arguments) = command_line.split_first()?;
        let Some(title) = name.strip_prefix(NGINX_TITLE) else {
            return (!name.starts_with("nginx: ")).then(|| Self(arguments.to_vec()));
        };
        // The title joins the arguments with spaces, which a value can contain too.
        let options = title.trim_end().split(" -").skip(1).flat_map(|option| {
            let (name, value) = option.split_once(' ').unzip();
            [
                Some(format!("-{}", name.unwrap_or(option))),
                value.map(str::to_owned),
            ]
        });
        Some(Self(options.flatten().collect()))
    }

    /// Returns each value of the option `name`.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let words = self.0.iter().enumerate();
        words.filter_map(move |(index, word)| match word.strip_prefix(name)? {
            "" => self.0.get(index + 1).map(|value| &**value),
            joined if name.starts_with("--") => joined.strip_prefix('='),
            joined => Some(joined),
        })
    }

    /// Returns the options among `names` that are present, each followed by its last value.
    pub(in crate::cli::init) fn select<'a>(&'a self, names: &[&'a str]) -> Vec<&'a str> {
        let pairs = names
            .iter()
            .filter_map(|&name| Some([name, self.values(name).last()?]));
        pairs.flatten().collect()
    }

    /// Returns the files that `proxy` loads with these arguments. They can be relative.
    pub(super) fn list_files(&self, proxy: Program, build: &NginxBuild) -> Vec<PathBuf> {
        let last = |name| self.values(name).last();
        match proxy {
            Program::Nginx => {
                let file = last("-c")
                    .or(build.option("--conf-path"))
                    .unwrap_or("conf/nginx.conf");
                vec![last("-p").map_or(build.prefix(), Path::new).join(file)]
            }
            Program::Haproxy => {
                let listed = self.0.iter().skip_while(|word| *word != "--").skip(1);
                let files = self.values("-f").chain(listed.map(|word| &**word));
                files
                    .map(|file| Path::new(last("-C").unwrap_or("")).join(file))
                    .collect()
            }
            Program::Varnish => self.values("-f").map(PathBuf::from).collect(),
            Program::Envoy => {
                Vec::from_iter(last("-c").or(last("--config-path")).map(PathBuf::from))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(proxy: Program, command_line: &str, configured: &str) -> Option<String> {
        let build = NginxBuild::new(&format!(
            "\0configure arguments: {configured}\n\0--prefix=/x"
        ));
        let words = Vec::from_iter(command_line.split('|').map(str::to_owned));
        let files = Arguments::new(&words)?.list_files(proxy, &build);
        Some(Vec::from_iter(files.iter().map(|it| it.display().to_string())).join("|"))
    }

    #[test]
    fn nginxs_file_follows_from_its_title_and_its_build() {
        for (options, configured, file) in [
            ("", "", "/usr/local/nginx/conf/nginx.conf"),
            (
                " -g daemon on; pid a;",
                "--conf-path=/etc/n.conf",
                "/etc/n.conf",
            ),
            (" -p /srv/a", "--prefix=/opt", "/srv/a/conf/nginx.conf"),
            (
                " -c my site.conf -g daemon off;",
                "--prefix='/opt'",
                "/opt/my site.conf",
            ),
            (" -c/etc/a.conf", "", "/etc/a.conf"),
        ] {
            let title = format!("{NGINX_TITLE}/usr/sbin/nginx{options}");
            assert_eq!(list(Program::Nginx, &title, configured).unwrap(), file);
        }
        assert_eq!(list(Program::Nginx, "nginx: worker process", ""), None);
    }

    #[test]
    fn the_other_proxies_name_their_files() {
        for (proxy, command_line, files) in [
            (
                Program::Haproxy,
                "haproxy|-Ws|-f|/a|-f|/b|--|/c",
                "/a|/b|/c",
            ),
            (Program::Haproxy, "haproxy|-C|/etc|-f|a", "/etc/a"),
            (
                Program::Varnish,
                "varnishd|-F|-f|/a.vcl|-s|malloc",
                "/a.vcl",
            ),
            (
                Program::Envoy,
                "envoy|--concurrency|1|--config-path=/a",
                "/a",
            ),
            (Program::Envoy, "envoy|-c|/a", "/a"),
        ] {
            assert_eq!(list(proxy, command_line, "").unwrap(), files);
        }
    }
}
