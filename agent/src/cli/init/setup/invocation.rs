//! Interprets a proxy's command line, and the texts in its executable.
//!
//! `watchfire init` runs as root, so it reads an executable instead of running `nginx -V`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use watchfire_convert::Program;

/// The maximum number of bytes that are read from an executable or a bootstrap file.
const FILE_BYTES: u64 = 64 << 20;

const NGINX_TITLE: &str = "nginx: master process ";

const fn list_names(proxy: Program) -> &'static [&'static str] {
    match proxy {
        Program::Haproxy => &["haproxy", "hapee-lb"],
        Program::Nginx => &["nginx", "openresty", "tengine"],
        Program::Envoy => &["envoy"],
        Program::Varnish => &["varnish", "vinyl"],
    }
}

/// Returns whether `name` contains one that `proxy` usually has.
pub(super) fn has_name_of(proxy: Program, name: &str) -> bool {
    list_names(proxy).iter().any(|word| name.contains(word))
}

pub(super) fn is_name_of(proxy: Program, name: &str) -> bool {
    list_names(proxy).contains(&name)
}

/// Returns the default of `vcl_path` in Varnish's `executable`, such as
/// `/etc/varnish:/usr/share/varnish/vcl`.
pub(super) fn find_default_vcl_path(executable: &str) -> Option<&str> {
    executable.match_indices("/vcl\0").find_map(|(index, end)| {
        let text = executable[..index + end.len() - 1].rsplit('\0').next()?;
        (text.starts_with('/') && text.contains(":/")).then_some(text)
    })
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
    if let Ok(file) = file
        && file.metadata().is_ok_and(|it| it.is_file())
    {
        // The caller treats an unreadable file as an unknown one.
        let _ = file.take(FILE_BYTES).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The settings that were compiled into an nginx.
#[derive(Clone, Debug, Default)]
pub(in crate::cli::init) struct NginxBuild {
    is_nginx: bool,
    arguments: Vec<String>,
    pub(in crate::cli::init) has_pcre2: bool,
}

impl NginxBuild {
    pub(super) fn new(executable: &str) -> Self {
        let parts = executable.split_once("configure arguments:");
        let (_, rest) = parts.unwrap_or_default();
        let line = rest.split(['\n', '\0']).next().unwrap_or_default();
        Self {
            is_nginx: parts.is_some(),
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

    /// Returns the directory of modules. A relative prefix of the build is replaced by `own_prefix`.
    pub(super) fn modules_dir(&self, own_prefix: &Path) -> PathBuf {
        let prefix = Some(self.prefix()).filter(|prefix| prefix.is_absolute());
        (prefix.unwrap_or(own_prefix)).join(self.option("--modules-path").unwrap_or("modules"))
    }
}

/// The command line of a proxy.
#[derive(Clone, Debug, Default)]
pub(in crate::cli::init) struct Arguments {
    program: String,
    words: Vec<String>,
}

impl Arguments {
    /// Returns `None` for the other processes of an nginx.
    pub(super) fn new(command_line: &[String]) -> Option<Self> {
        let (name, words) = command_line.split_first()?;
        let Some(title) = name.strip_prefix(NGINX_TITLE) else {
            let (program, words) = (name.clone(), words.to_vec());
            return (!name.starts_with("nginx: ")).then_some(Self { program, words });
        };
        // The title joins the arguments with spaces, which a value can contain too.
        let mut parts = title.trim_end().split(" -");
        let program = parts.next()?.to_owned();
        let options = parts.flat_map(|option| {
            // Another option can follow -q in the same word.
            let option = option.trim_start_matches('q');
            let end = option.char_indices().nth(1).map(|(index, _)| index);
            let (name, value) = option.split_at(end.unwrap_or(option.len()));
            let value = value.strip_prefix(' ').unwrap_or(value);
            [format!("-{name}"), value.to_owned()]
        });
        let words = options.collect();
        Some(Self { program, words })
    }

    /// Returns the first word, by which the program was started.
    pub(super) fn program(&self) -> &str {
        &self.program
    }

    pub(super) fn join(&self) -> String {
        format!("{} {}", self.program, self.words.join(" "))
    }

    /// Returns the program and the further arguments with which the `command_line` of a wrapper, such as a
    /// shell, starts this proxy. The words have no quotes.
    pub(super) fn find_in_wrapper<'a>(&self, command_line: &'a str) -> Option<Vec<&'a str>> {
        let words = command_line.split(' ').skip(1);
        let words = Vec::from_iter(words.map(|word| word.trim_matches(['"', '\'', ';'])));
        // The proxy's name alone could also be that of a user or a directory.
        let is_own_option = |word: &str| {
            let own = self.words.iter();
            let mut options = own.filter(|own| own.starts_with('-') && *own != "--");
            word.starts_with('$') || options.any(|option| word.starts_with(option.as_str()))
        };
        let is_start = |index: &usize| {
            let next = words.get(index + 1);
            Path::new(words[*index]).file_name() == Path::new(&self.program).file_name()
                && next.map_or(self.words.is_empty(), |next| is_own_option(next))
        };
        Some(words[(0..words.len()).rfind(is_start)?..].to_vec())
    }

    /// Returns each value of the option `name`.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let words = self.words.iter().enumerate();
        words.filter_map(move |(index, word)| match word.strip_prefix(name)? {
            "" => self.words.get(index + 1).map(|value| &**value),
            joined if name.starts_with("--") => joined.strip_prefix('='),
            joined => Some(joined),
        })
    }

    pub(super) fn last<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.values(name).last()
    }

    /// Returns the options among `names` that are present, each followed by its last value.
    pub(in crate::cli::init) fn select<'a>(&'a self, names: &[&'a str]) -> Vec<&'a str> {
        let pairs = names
            .iter()
            .filter_map(|&name| Some([name, self.last(name)?]));
        pairs.flatten().collect()
    }

    /// Returns whether the process only tests a configuration, or signals another process.
    pub(super) fn is_one_shot(&self, proxy: Program) -> bool {
        let has_any = |names: &[&str]| self.words.iter().any(|word| names.contains(&&**word));
        match proxy {
            Program::Haproxy => has_any(&["-c"]),
            Program::Nginx => has_any(&["-t", "-T", "-s", "-v", "-V"]),
            Program::Envoy => self.last("--mode").is_some_and(|mode| mode != "serve"),
            Program::Varnish => has_any(&["-C"]),
        }
    }

    /// Returns the value that -p gives Varnish's parameter `name`.
    pub(super) fn find_parameter(&self, name: &str) -> Option<&str> {
        let values = self.values("-p");
        values
            .filter_map(|it| it.strip_prefix(name)?.strip_prefix('='))
            .last()
    }

    /// Returns the argument that -g gives nginx's directive `name`.
    pub(super) fn find_directive(&self, name: &str) -> Option<&str> {
        self.last("-g")?.split(';').find_map(|directive| {
            let (own, argument) = directive.trim().split_once(char::is_whitespace)?;
            (own == name).then(|| argument.trim().trim_matches(['"', '\'']))
        })
    }

    /// Returns nginx's prefix, which can be relative.
    pub(super) fn prefix<'a>(&'a self, build: &'a NginxBuild) -> &'a Path {
        self.last("-p").map_or(build.prefix(), Path::new)
    }

    /// Returns the files that `proxy` loads with these arguments. They can be relative. HAProxy has already
    /// made the directory of -C its working directory.
    pub(super) fn list_files(&self, proxy: Program, build: &NginxBuild) -> Vec<PathBuf> {
        match proxy {
            Program::Nginx => {
                // Another program with nginx in its name, such as an exporter, has no default file.
                let default = build.option("--conf-path").unwrap_or("conf/nginx.conf");
                let file = self.last("-c").or(build.is_nginx.then_some(default));
                Vec::from_iter(file.map(|file| self.prefix(build).join(file)))
            }
            Program::Haproxy => {
                let listed = self.words.iter().skip_while(|word| *word != "--").skip(1);
                let files = self.values("-f").chain(listed.map(|word| &**word));
                files.map(PathBuf::from).collect()
            }
            Program::Varnish => self.values("-f").map(PathBuf::from).collect(),
            Program::Envoy => {
                let file = self.last("-c").or(self.last("--config-path"));
                Vec::from_iter(file.map(PathBuf::from))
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
            (" -qc /etc/a b.conf", "", "/etc/a b.conf"),
        ] {
            let title = format!("{NGINX_TITLE}/usr/sbin/nginx{options}");
            assert_eq!(list(Program::Nginx, &title, configured).unwrap(), file);
        }
        assert_eq!(list(Program::Nginx, "nginx: worker process", ""), None);
    }

    #[test]
    fn a_wrapper_names_the_proxy_with_one_of_its_options() {
        let running =
            Arguments::new(&[format!("{NGINX_TITLE}nginx -c /a -g daemon off;")]).unwrap();
        for (line, start) in [
            ("sh -c nginx -c '/a'", Some("nginx -c /a")),
            (
                "sh -c nginx -t; exec /opt/nginx -c/b",
                Some("/opt/nginx -c/b"),
            ),
            (
                "runuser -u nginx -- /opt/nginx $ARGS",
                Some("/opt/nginx $ARGS"),
            ),
            ("supervisord -u nginx -n", None),
            ("runsv /etc/sv/nginx", None),
            ("nginx -c /a", None),
        ] {
            let words = running.find_in_wrapper(line);
            assert_eq!(
                words.map(|words| words.join(" ")).as_deref(),
                start,
                "{line}"
            );
        }
    }

    #[test]
    fn the_other_proxies_name_their_files() {
        for (proxy, command_line, files) in [
            (
                Program::Haproxy,
                "haproxy|-Ws|-f|/a|-f|/b|--|/c",
                "/a|/b|/c",
            ),
            (Program::Haproxy, "haproxy|-C|etc|-f|a", "a"),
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
