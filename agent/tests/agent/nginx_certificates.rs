//! Compares the verdicts of converted checks with the certificates that a real nginx accepts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use watchfire_convert::{Input, Options, Program};
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{ProxyProcess, free_addrs, has_nginx, nginx_config, run_ok};

use crate::support::Pop;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the certificates, each with its chain. `two` has two intermediate certificates.
const CERTIFICATES: &str = r#"
openssl ecparam -genkey -name prime256v1 -out key
for root in root foreign; do openssl req -x509 -key key -subj /CN=$root -out $root.pem; done
issue() {
    openssl req -new -key key -subj "/CN=$3" -addext "$4" |
        openssl x509 -req -CA $2.pem -CAkey key -days ${5:-9} -copy_extensions copy -out $1.pem
    case $2 in root | foreign) ;; *) cat $2.pem >> $1.pem ;; esac
}
name=subjectAltName=DNS:www.shop.test
issue first root first basicConstraints=CA:TRUE
issue second first second basicConstraints=CA:TRUE
issue valid root leaf $name
issue expired root leaf $name -1
issue untrusted foreign leaf $name
issue one first leaf $name
issue two second leaf $name
issue other root leaf subjectAltName=DNS:other.test
issue common root www.shop.test subjectAltName=IP:192.0.2.1
issue partial root leaf 'subjectAltName=DNS:w*.shop.test'
issue address root leaf subjectAltName=IP:127.0.0.1
(cat foreign.pem; openssl x509 -in root.pem -trustout) > labelled.pem
"#;

/// The certificate without SNI, the one with SNI, the location's directives, and whether nginx accepts the origin.
const CASES: [(&str, &str, &str, bool); 18] = [
    ("valid", "valid", "", true),
    ("expired", "expired", "", false),
    ("expired", "expired", "proxy_ssl_verify off;", true),
    ("untrusted", "untrusted", "", false),
    ("other", "other", "", false),
    ("common", "common", "", true),
    ("partial", "partial", "", true),
    ("address", "address", "proxy_ssl_name 127.0.0.1;", false),
    ("one", "one", "", true),
    (
        "one",
        "one",
        "proxy_ssl_trusted_certificate first.pem;",
        false,
    ),
    ("two", "two", "", false),
    ("two", "two", "proxy_ssl_verify_depth 2;", true),
    ("valid", "untrusted", "", true),
    ("valid", "untrusted", "proxy_ssl_server_name on;", false),
    ("untrusted", "valid", "", false),
    (
        "untrusted",
        "valid",
        "proxy_ssl_server_name on; proxy_ssl_name $http_name;",
        true,
    ),
    ("expired", "expired", "proxy_ssl_name $http_name;", false),
    (
        "valid",
        "valid",
        "proxy_ssl_trusted_certificate labelled.pem;",
        true,
    ),
];

fn convert(directory: &Path, health_path: Option<&str>) -> String {
    let file = directory.join("nginx.conf");
    let options = Options {
        health_path: health_path.map(str::to_owned),
        ..Options::default()
    };
    let input = Input::read(std::slice::from_ref(&file)).unwrap();
    let converted = input.convert_with(Program::Nginx, &options).unwrap();
    watchfire_convert::file(&converted, Program::Nginx, &file)
}

fn assert_verdicts(origins: &str, expected: &[(String, bool)]) {
    let mut pop = Pop::new(1);
    pop.start_with(origins);
    let up_count = expected.iter().filter(|(_, is_up)| *is_up).count();
    pop.wait_for(Up, up_count, TIMEOUT);
    pop.wait_for(Down, expected.len() - up_count, TIMEOUT);
    let verdicts = pop.agents[0].verdicts();
    for (name, is_up) in expected {
        assert_eq!(verdicts[name], if *is_up { Up } else { Down }, "{name}");
    }
}

#[test]
fn an_origin_is_down_exactly_if_nginx_rejects_its_certificate() {
    if !has_nginx() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    run_ok(
        Command::new("sh")
            .args(["-ec", CERTIFICATES])
            .current_dir(directory),
    );
    // Only OpenSSL supports the second cipher.
    let ciphers = [
        "",
        "ssl_protocols TLSv1.2; ssl_ciphers ECDHE-ECDSA-AES128-SHA256;",
    ];
    let cases = Vec::from_iter(
        ciphers
            .iter()
            .flat_map(|cipher| CASES.map(|case| (case, cipher))),
    );
    let addresses = free_addrs(cases.len() + 1);
    let proxy = addresses[cases.len()];
    let mut http = "access_log off; ssl_certificate_key key; proxy_ssl_verify on; proxy_ssl_name www.shop.test;\n\
                    proxy_ssl_trusted_certificate root.pem;\n"
        .to_owned();
    let mut locations = String::new();
    let mut expected = Vec::new();
    for (index, ((default, named, directives, is_accepted), cipher)) in
        cases.iter().copied().enumerate()
    {
        let address = addresses[index];
        for (certificate, name) in [(default, "_"), (named, "www.shop.test")] {
            http += &format!(
                "server {{ listen {address} ssl; server_name {name}; ssl_certificate {certificate}.pem; {cipher} return 204; }}\n"
            );
        }
        http += &format!("upstream u{index} {{ server {address}; }}\n");
        locations +=
            &format!("location = /{index} {{ proxy_pass https://u{index}; {directives} }}\n");
        expected.push((format!("u{index}/{address}"), is_accepted));
    }
    http += &format!("server {{ listen {proxy}; {locations} }}");
    let config = nginx_config("error_log error.log crit;", "", &http);
    let mut nginx = ProxyProcess::nginx(directory, &config).unwrap();
    nginx.await_addr(proxy).unwrap();
    for (index, (case, _)) in cases.iter().enumerate() {
        let mut curl = Command::new("curl");
        curl.args([
            "-sfo",
            "/dev/null",
            "--noproxy",
            "*",
            "-H",
            "Name: www.shop.test",
        ]);
        let status = curl
            .arg(format!("http://{proxy}/{index}"))
            .status()
            .unwrap();
        assert_eq!(status.success(), case.3, "{case:?}");
    }

    assert_verdicts(&convert(directory, None), &expected);
    let snapshot = convert(directory, Some("/health"));
    assert_verdicts(&snapshot, &expected);

    // The agent cannot read the files that the converter and nginx could read.
    for file in ["root.pem", "first.pem"] {
        fs::remove_file(directory.join(file)).unwrap();
    }
    for (_, is_up) in &mut expected {
        *is_up = true;
    }
    assert_verdicts(&snapshot, &expected);
}

#[test]
fn the_settings_of_a_pool_decide_whether_its_probes_verify_like_nginx() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let pools = [
        ("plain", "rise = 1", "tls "),
        ("path", "path = \"/up\"", "GET https://"),
        ("port", "port = 9", "tcp "),
        ("both", "port = 9\npath = \"/up\"", "GET http://"),
    ];
    let mut http = "proxy_ssl_verify on; proxy_ssl_trusted_certificate ca.pem;".to_owned();
    let mut section = "[[origins.follow]]\nkind = \"nginx\"\nfiles = [\"nginx.conf\"]\n".to_owned();
    for (name, settings, _) in pools {
        http += &format!(
            "upstream {name} {{ server 127.0.0.1:1; }} server {{ location / {{ proxy_pass https://{name}; }} }}"
        );
        section += &format!("[[origins.follow.pool]]\nmatch = \"{name}\"\n{settings}\n");
    }
    fs::write(
        agent.home.join("nginx.conf"),
        format!("events {{}} http {{ {http} }}\n"),
    )
    .unwrap();
    agent.edit("[table]", &format!("{section}[table]"));
    let (_, checked) = crate::init::run(&agent.home, "config check agent.toml");
    assert!(
        checked.contains("verifies the certificates of origin"),
        "{checked}"
    );
    agent.start();
    agent.wait("the origins", TIMEOUT, || {
        agent.verdicts().len() == pools.len()
    });
    for (name, _, start) in pools {
        let why = agent.why(&format!("{name}/127.0.0.1:1"));
        assert!(
            why["definition"].as_str().unwrap().starts_with(start),
            "{why}"
        );
    }
}
