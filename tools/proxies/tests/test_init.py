"""The steps that `watchfire init` prints work for the configuration that it has read, and all displays agree."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

from proxies.drivers import nginx
from proxies.fixtures import nginx_proxy
from proxies.fixtures.edge import AGENT_USER, Edge
from proxies.fixtures.followed_proxies import FollowedProxy, Version
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.traffic import Origin, clients

MODULES = "/usr/lib/nginx/modules"
SHOP = "upstream shop { server 10.20.0.1:8080 max_fails=0; server 10.20.0.2:8080 max_fails=0; }"
SITE = SHOP + " server { listen 127.0.0.1:8000; location / { proxy_pass http://shop; proxy_next_upstream off; } }"
RELAY = "upstream relay { server 10.20.0.1:8080; server 10.20.0.2:8080; } server { listen 8001; proxy_pass relay; }"
LOAD_STREAM = f"load_module {MODULES}/ngx_stream_module.so;"
# In each layout, HEAD and HTTP stand for the settings that the sandbox needs.
LAYOUTS = {
    "conf.d": "HEAD\ninclude modules-enabled/*.conf;\nevents {}\nhttp {\n HTTP\n include conf.d/*.conf;\n}\n",
    "brace on the next line": f"HEAD\nevents\n{{\n}}\nhttp # main\n{{\n HTTP {SITE}\n}}\n",
    "one line": f"{LOAD_STREAM} HEAD events {{}} stream {{ {RELAY} }} http {{ HTTP {SITE} }}",
    "included stream": f"{LOAD_STREAM}\nHEAD\nevents {{}}\nhttp {{ HTTP include conf.d/*.conf; }}\ninclude relay;\n",
}


class Init(Case):
    def prepare(self):
        self.stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(self.stack)
        self.origins = [self.stack.enter_context(contextlib.closing(Origin(f"10.20.0.{n}"))) for n in (1, 2)]

    def mount(self, *arguments):
        subprocess.run(["mount", *arguments], check=True)
        self.stack.callback(subprocess.run, ["umount", "--lazy", arguments[-1]])

    def assert_count(self, report, expected):
        coverage = {key: report["coverage"][key] for key in ("covered", "uncovered")}
        wait_until("the coverage", lambda: coverage.items() <= self.edge.status()["local"]["followed"][0]["coverage"].items(), 0.2)
        for command in (("status", "--all"), ("doctor",)):
            counts = re.findall(r"\d+ of \d+ servers?", " ".join(self.edge.command(*command).split()))
            self.assertEqual(counts, [expected], command)


class Nginx(Init):
    def start_nginx(self, layout, has_module=True):
        self.prepare()
        home = self.edge.home / "nginx"
        for directory in ("conf.d", "modules-enabled", "modules"):
            (home / directory).mkdir(parents=True)
        shutil.copy(need(f"{MODULES}/ngx_stream_module.so", "apt-get install libnginx-mod-stream"), home / "modules")
        for module in nginx.Nginx.build().glob("ngx_*.so") if has_module else ():
            shutil.copy(module, home / "modules")
        self.mount("--bind", home / "modules", MODULES)
        (home / "conf.d/shop.conf").write_text(SITE)
        (home / "relay").write_text(f"stream {{\n{RELAY}\n}}\n")
        self.file = home / "nginx.conf"
        head = f"user root; daemon off; pid {home}/pid; error_log stderr;"
        http = "access_log off;" + "".join(f"{name}_temp_path {home}/temp;" for name in nginx_proxy.TEMP_PATHS)
        self.file.write_text(layout.replace("HEAD", head).replace("HTTP", http))
        self.nginx = self.stack.enter_context(nginx.Nginx(self.edge.home, ["-c", self.file], env=nginx.Nginx.module_env()).run())
        wait_until("nginx", (home / "pid").exists)
        self.report = self.edge.init("--avoid", "--health-path", "/health", "--follow", "--from", self.file)
        self.edge.start_agent()

    def end_trial(self):
        commands = [line for step in self.report["steps"] if step["phase"] == "steering" for line in step["commands"]]
        shims = f'apt-get() {{ return 1; }}; systemctl() {{ [ "$1" = reload ] && kill -HUP {self.nginx.process.pid}; }}'
        env = {**os.environ, **self.nginx.env, "PATH": os.environ["PATH"] + ":/usr/sbin"}
        script = "\n".join([shims, *commands])
        return subprocess.run(["bash", "-c", script], env=env, capture_output=True, text=True, check=False).stderr

    def test_the_steps_adopt_each_layout_without_a_failed_request(self):
        for name, layout in LAYOUTS.items():
            with self.subTest(name):
                self.start_nginx(layout)
                with self.stack:
                    count = 4 if LOAD_STREAM in layout else 2
                    with clients(8000, 100) as load:
                        self.end_trial()
                        self.wait_for(f"Watchfire covers {count} of {count} servers", "status")
                    self.assertEqual(load.failures, [])
                    wait_until("each block", lambda n=count: len(self.edge.status()["integrations"]) == n // 2, 0.2)
                    self.edge.command("origin", "down", "shop/10.20.0.1:8080")
                    with clients(8000, 100) as load:
                        wait_until("the override", lambda load=load: load.sample() == {"10.20.0.2:8080"})

    def test_without_the_module_the_steps_change_nothing(self):
        for name, layout in LAYOUTS.items():
            with self.subTest(name):
                self.start_nginx(layout, has_module=False)
                with self.stack, clients(8000, 100) as load:
                    self.assertIn("test failed", self.end_trial())
                    self.assertEqual(len(load.sample()), 2)
                    test = [self.nginx.find_program(), "-T", "-c", self.file]
                    self.assertNotIn("watchfire", subprocess.check_output(test, text=True).lower())
                self.assertEqual(load.failures, [])

    def test_an_upstream_without_the_health_path_is_named_and_keeps_its_requests(self):
        self.start_nginx(LAYOUTS["one line"])
        for origin in self.origins:
            origin.status = 404
        self.wait_for("the health path returns a 4xx status in shop,", "status")
        self.assertIn("tcp", self.edge.command("why", "relay/10.20.0.1:8080"))
        with clients(8000, 100) as load:
            self.end_trial()
            self.wait_for("Watchfire covers 4 of 4 servers", "status")
            self.assertEqual(len(load.sample()), 2)
        self.assertEqual(load.failures, [])

    def test_a_block_without_the_module_is_not_covered(self):
        layout = LAYOUTS["one line"].replace("HTTP", "HTTP watchfire;")
        self.start_nginx(f"load_module {MODULES}/ngx_http_watchfire_module.so; {layout}")
        self.wait_for("Watchfire covers", "status")
        self.assert_count(self.report, "2 of 4 servers")
        self.wait_for("`stream` block", "status")
        self.wait_for("sends no failure reports", "doctor")
        self.wait_for("does not report the status 500", "doctor")


class Displays(Init):
    def follow(self, name, text):
        self.prepare()
        (self.edge.home / name).write_text(text)
        report = self.edge.init("--follow", "--from", self.edge.home / name)
        self.edge.start_agent()
        return report

    def test_a_denied_address_is_not_covered(self):
        text = "http { upstream a { server 127.0.0.1:81; server localhost:82; server 10.20.0.1:8080; } }\n"
        self.assert_count(self.follow("nginx.conf", text), "1 of 3 servers")

    def test_a_backend_without_a_probe_names_the_missing_check(self):
        text = 'vcl 4.1; backend a { .host = "10.20.0.1"; .probe = {} } backend b { .host = "10.20.0.2"; }\n'
        report = self.follow("default.vcl", text)
        self.assertIn("has no check", report["coverage"]["uncovered"][0]["cause"])
        self.assert_count(report, "1 of 2 servers")

    def test_a_dry_run_reports_a_wrong_socket(self):
        self.follow("haproxy.cfg", "backend a\n server a 10.20.0.1:8080 check\n")
        self.edge.service("trial", [self.edge.program, "sync", "haproxy", "/run/wrong.sock", "--dry-run"]).start()
        for command in ("status", "doctor"):
            self.wait_for("fails: ", command)
            self.assertIn("/run/wrong.sock", self.edge.command(command))
        self.assertNotIn("lasting disagreement", self.edge.command("status"))


class Checks(Init):
    def start_haproxy(self, *options, defaults=""):
        self.prepare()
        self.proxy = FollowedProxy(self.edge, "haproxy", 8000, has_watchfire=True)
        self.proxy.write(Version())
        self.edge.init(*options, "--follow", "--from", self.proxy.file)
        self.edge.configure(defaults)
        # Only the agent's probes fail at this origin.
        self.origins[0].answer_probe = lambda head: 503 if b"user-agent" in head else None
        self.edge.start_agent()
        self.proxy.driver.start()
        self.proxy.sync.start()

    def test_the_defaults_of_init_keep_disputes(self):
        self.start_haproxy("--avoid", "--fast")
        self.wait_for("DISPUTED", "status")

    def test_a_default_that_changes_the_check_is_deliberate(self):
        self.start_haproxy(defaults='[defaults]\nexpect_body = "10.20"')
        wait_until("the takeover", lambda: not [name for name in self.proxy.checked_servers() if "shop" in name], 0.2)
        self.assertNotIn("DISPUTED", self.edge.command("status"))

    def test_a_variable_with_a_default_is_only_a_warning(self):
        text = 'backend a\n option httpchk GET "${UNSET_PATH-/health}"\n server a 10.20.0.1:80 check\n'
        self.prepare()
        command = [self.edge.program, "config", "convert", "haproxy", "-", "--json"]
        result = subprocess.run(command, input=text, capture_output=True, text=True, check=True)
        self.assertIn("UNSET_PATH", json.loads(result.stdout)["remarks"][0]["what"])

    def test_a_check_with_its_own_ca_needs_no_system_roots(self):
        self.prepare()
        certificate = self.edge.home / "ca.pem"
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout /dev/null -out"
        subprocess.run([*request.split(), certificate], capture_output=True, check=True)
        for directory in filter(os.path.isdir, ("/etc/ssl", "/etc/pki")):
            self.mount("-t", "tmpfs", "none", directory)
        self.edge.init()
        origin = '[[origin]]\nname = "{}"\nkind = "tls"\naddress = "10.20.0.1:1"\nserver_name = "a"\n'
        text = origin.format("system") + origin.format("own") + f'ca_file = "{certificate}"\n'
        Path(self.edge.config.parent, "origins.d/a.toml").write_text(text)
        self.edge.start_agent()
        self.wait_for("DOWN: own", "status")
        self.wait_for("UNKNOWN: system", "status")


class Report(Init):
    def run_init(self, text, *options):
        file = self.edge.home / "proxy.conf"
        file.write_text(text)
        command = [self.edge.program, "init", "--dir", self.edge.config.parent, "--follow", *options, "--from", file]
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return result.returncode, result.stdout

    def test_a_server_without_a_running_check_is_only_a_note(self):
        self.prepare()
        servers = "backend shop\n server a 10.20.0.1:8080 check\n server spare 10.20.0.2:8080 check disabled\n server hop 127.0.0.1:81\n"
        status, output = self.run_init(servers)
        self.assertEqual((status, "uncomment" in output), (0, False), output)
        self.assertEqual(self.run_init(servers + " http-check disable-on-404\n option httpchk\n")[0], 1)

    def test_move_clients_removes_only_the_obstacle_of_moved_clients(self):
        self.prepare()
        pools = {"accepted": "", "other": "", "slow": "slowstart 5s"}
        text = "".join(
            f"backend {name}\n balance source\n server a 10.20.0.1:8080 check {more}\n server b 10.20.0.2:8080 check {more}\n"
            for name, more in pools.items()
        )
        output = self.run_init(text + "backend single\n server a 10.20.0.1:8080 check\n", "--avoid")[1]
        self.assertEqual((output.count("move_clients = true"), "single" in output), (1, False), output)
        self.edge.configure('[[origins.follow.pool]]\nmatch = ["accepted", "slow"]\nmove_clients = true')
        os.chown(self.edge.config.with_name("pop.key"), AGENT_USER, AGENT_USER)
        self.edge.start_agent()
        [file] = self.edge.state_dir.glob("*.follow-*.toml")
        avoids = {origin["name"]: origin.get("avoid", True) for origin in tomllib.loads(file.read_text())["origin"]}
        self.assertEqual([avoids[f"{name}/a"] for name in pools], [True, False, False])

    def test_the_probe_of_each_nginx_upstream_is_printed(self):
        self.prepare()
        upstreams = "".join(f"upstream {name} {{ server 10.20.0.1:8080; }}" for name in ("named", "guessed", "chosen"))
        site = "server {{ server_name {}; proxy_set_header Host $host; location / {{ proxy_pass http://{}; }} }}".format
        text = f"events {{}} http {{ {upstreams} {site('*.a.test b.test', 'named')} {site('_', 'guessed')} {site('c.test', '$pool')} }}"
        output = self.run_init(text, "--health-path", "/up")[1]
        for expected in (
            "named: HTTP check of /up, Host: b.test\n    guessed",
            "guessed: HTTP check of /up, Host: guessed\n      note: its Host is a guess",
            "chosen: TCP check\n      note: no `proxy_pass` names it",
        ):
            self.assertIn(expected, output)
