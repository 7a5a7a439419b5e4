"""`watchfire init` and the agent with proxies in containers, with other users, and with origins on container bridges."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tomllib
from pathlib import Path

from proxies.drivers.haproxy import Haproxy
from proxies.drivers.nginx import Nginx
from proxies.fixtures import nginx_proxy
from proxies.fixtures.edge import TENANT_USER, Edge, as_user, replace_file
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import is_listening, need, wait_until
from proxies.fixtures.traffic import Origin

HAPROXY = "global\n maxconn 100\n{}defaults\n mode http\n timeout connect 1s\n timeout client 5s\n timeout server 5s\nlisten shop\n bind 127.0.0.1:8000\n{}"
SERVER = " server a 10.20.0.1:8080 check\n"
UPSTREAM = "upstream {} {{ server 10.20.0.1:80; }}\n".format
BACKEND = 'backend {} {{ .host = "10.20.0.1"; .probe = {{}} }}\n'.format


def list_commands(report):
    return [line for step in report["steps"] for line in step["commands"] if not line.startswith("watchfire run")]


class Setup(Case):
    def setUp(self):
        super().setUp()
        self.stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(self.stack)
        self.files = self.edge.home / "proxy"
        self.files.mkdir()
        self.haproxy = Haproxy.find_program()

    def start(self, command, env=None):
        self.proxy = self.edge.service("proxy", command, env)
        self.proxy.start()
        wait_until("the proxy", lambda: is_listening(8000))

    def start_container(self, mounts, command, env=None):
        """Runs `command` with its own processes and /mnt, below which `mounts` maps paths to those of the server."""
        script = "mount -t tmpfs none /mnt; "
        for inner, outer in mounts.items():
            script += f"[ -e {inner} ] || {'mkdir -p' if outer.is_dir() else 'install -D /dev/null'} {inner}; mount --bind {outer} {inner}; "
        self.start(["unshare", "-mpf", "--mount-proc", "--kill-child", "sh", "-ec", script + 'exec "$@"', "sh", *command], env)
        self.stack.callback(self.proxy.process.kill)
        pid = self.proxy.process.pid
        self.pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())

    def write_nginx(self, include):
        paths = "".join(f"{name}_temp_path /mnt/temp;" for name in nginx_proxy.TEMP_PATHS)
        head = f"load_module {Nginx.build()}/ngx_http_watchfire_module.so; user root; daemon off; pid /mnt/pid; error_log stderr;"
        replace_file(self.files / "nginx.conf", f"{head} events {{}} http {{ access_log off; {paths} watchfire; server {{ listen 8000; }} {include} }}\n")

    def start_nginx(self, mounts):
        command = [Nginx.find_program(), "-c", "/mnt/nginx/nginx.conf"]
        self.start_container(mounts, command, Nginx.module_env())

    def section(self):
        return tomllib.loads(self.edge.config.read_text())["origins"]["follow"][0]

    def origins(self):
        return {origin["name"] for origin in json.loads(self.edge.command("table", "dump", "--json"))["origins"]}

    def problems(self):
        findings = json.loads(self.edge.command("doctor", "--json"))["findings"]
        return " ".join(finding["found"] for finding in findings if finding["weight"] == "wrong" and finding["what"] == "proxy")


class Steps(Setup):
    def test_a_failed_test_or_reload_leaves_the_file_and_its_inode(self):
        file = self.files / "haproxy.cfg"
        file.write_text(HAPROXY.format("", SERVER))
        before = (file.read_bytes(), file.stat().st_ino)
        self.start([self.haproxy, "-W", "-db", "-f", file])
        for options in (["--proxy-unit", "lb"], ["--proxy-program", "/bin/false", "--proxy-unit", "lb"]):
            script = "\n".join(list_commands(self.edge.init("--from", file, *options))[:2])
            result = subprocess.run(["bash", "-c", f"systemctl() {{ echo reload; false; }}\n{script}"], capture_output=True, text=True, check=False)
            self.assertEqual((result.returncode, "reload" in result.stdout), (1, "/bin/false" not in options), result.stderr)
            self.assertEqual((file.read_bytes(), file.stat().st_ino), before)

    def test_an_unknown_setup_gets_only_the_lines(self):
        for name, text in (
            ("haproxy.cfg", HAPROXY.format("", SERVER)),
            ("nginx.conf", "events {} http { upstream a { server 10.20.0.1:8080; } }\n"),
            ("default.vcl", 'vcl 4.1; backend a { .host = "10.20.0.1"; .probe = {} }\n'),
        ):
            (self.files / name).write_text(text)
            report = self.edge.init("--from", self.files / name)
            self.assertTrue([step for step in report["steps"] if step["edits"]], name)
            self.assertNotIn(name, "\n".join(list_commands(report)))

    def test_the_steps_warn_before_nobody_becomes_a_reader(self):
        file = self.files / "nginx.conf"
        for user in ("nobody", "www-data"):
            file.write_text(f"user {user};\nevents {{}}\nhttp {{\nupstream a {{ server 10.20.0.1:8080; }}\n}}\n")
            report = self.edge.init("--from", file, "--proxy-program", Nginx.find_program(), "--proxy-unit", "lb")
            self.assertEqual("runs as `nobody`" in json.dumps(report["steps"]), user == "nobody")

    def test_an_unprivileged_nginx_is_tested_as_its_user_and_its_arguments_stay_text(self):
        own = self.edge.home / "lb"
        prefix = own.joinpath("$(touch marker) ", *["x" * 99] * 5)
        prefix.mkdir(parents=True)
        subprocess.run(["chown", "-R", str(TENANT_USER), own], check=True)
        file = self.files / "nginx.conf"
        paths = "".join(f"{name}_temp_path {own}/temp;" for name in nginx_proxy.TEMP_PATHS)
        upstream = "upstream a { server 10.20.0.1:8080; }"
        file.write_text(f"daemon off; pid {own}/pid;\nevents {{}}\nhttp {{\naccess_log off; {paths} {upstream} server {{ listen 8000; }}\n}}\n")
        self.start([*as_user(TENANT_USER), Nginx.find_program(), "-p", prefix, "-e", prefix / "log", "-c", file])
        options = ["--from", file, "--proxy-user", str(TENANT_USER), "--proxy-unit", "lb", "--proxy-program", Nginx.find_program()]
        printed = subprocess.run([self.edge.program, "init", "--dir", own / "etc", *options], capture_output=True, text=True, check=False)
        [command] = [line.strip() for line in printed.stdout.splitlines() if " -t && " in line]
        self.assertIn(command, list_commands(self.edge.init(*options)))
        script = f'systemctl() {{ echo "$@"; }}; rm() {{ :; }}\n{command}'
        result = subprocess.run(["bash", "-c", script], cwd=own, capture_output=True, text=True, check=False)
        self.assertEqual(result.stdout, "reload lb\n", result.stderr)
        self.assertEqual(((own / "temp").stat().st_uid, (own / "marker").exists()), (TENANT_USER, False))

    def test_another_users_process_counts_only_on_request_and_its_program_is_never_used(self):
        file = self.files / "haproxy.cfg"
        file.write_text(HAPROXY.format("", SERVER))
        program = shutil.copy(self.haproxy, self.files)
        os.chown(program, TENANT_USER, TENANT_USER)
        self.start([*as_user(TENANT_USER), program, "-W", "-db", "-f", file])
        report = self.edge.init("--from", file)
        self.assertIn(f"--proxy-user {TENANT_USER}", " ".join(report["warnings"]))
        self.assertIsNone(report["proxy"]["pid"])
        report = self.edge.init("--from", file, "--proxy-user", str(TENANT_USER), "--proxy-unit", "lb")
        self.assertEqual((report["proxy"]["pid"], report["proxy"]["program"]), (self.proxy.process.pid, None))


class Containers(Setup):
    def test_init_records_the_mounts_through_which_the_agent_follows_includes(self):
        sites, single = self.edge.home / "sites", self.edge.home / "single"
        sites.mkdir()
        (sites / "a.conf").write_text("upstream a { server 10.20.0.1:80; }\n")
        single.write_text("upstream b { server 10.20.0.2:80; }\n")
        self.write_nginx("include /mnt/sites/*.conf; include conf.d/*.conf;")
        mounts = {"/mnt/nginx/nginx.conf": self.files / "nginx.conf", "/mnt/sites": sites, "/mnt/nginx/conf.d/b.conf": single}
        self.start_nginx(mounts)
        report = self.edge.init("--follow", "--from", self.files / "nginx.conf")
        self.assertEqual(self.section()["mounts"], {inner: str(outer) for inner, outer in mounts.items()})
        self.assertTrue(report["proxy"]["is_in_container"])
        self.edge.start_agent()
        wait_until("the origins", lambda: self.origins() == {"a/10.20.0.1:80", "b/10.20.0.2:80"}, 0.2)
        (sites / "a.conf").write_text("upstream a { server 10.20.0.3:80; }\n")
        self.wait_for("the files differ", "status")
        os.kill(self.pid, signal.SIGHUP)
        wait_until("the reload", lambda: self.origins() == {"a/10.20.0.3:80", "b/10.20.0.2:80"}, 0.2)

    def test_the_mounts_apply_to_the_includes_of_a_vcl_and_to_certificates(self):
        other = self.edge.home / "other"
        other.mkdir()
        backend = 'backend {} {{ .host = "10.20.0.1"; .probe = {{}} }}\n'.format
        for path, name in ((other / "a.vcl", "a"), (other / "b.part", "b"), (self.edge.home / "single", "c")):
            path.write_text(backend(name))
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout /dev/null -out"
        subprocess.run([*request.split(), other / "ca.pem"], capture_output=True, check=True)
        (self.files / "default.vcl").write_text('vcl 4.1; include "/in/parts/a.vcl"; include +glob "./parts/*.part";\n')
        (self.files / "haproxy.cfg").write_text(HAPROXY.format("", " server a 10.20.0.1:443 check ssl ca-file /in/parts/ca.pem\n"))
        mounts = [f"--proxy-mount={pair}" for pair in (f"{self.files}:/in", f"{other}:/in/parts", f"{self.edge.home}/single:/in/parts/c.part")]
        for name in ("default.vcl", "haproxy.cfg"):
            self.assertEqual(self.edge.init("--follow", *mounts, "--from", self.files / name)["warnings"], [])
        self.edge.start_agent()
        wait_until("the origins", lambda: self.origins() == {"a", "b", "c", "shop/a"}, 0.2)
        self.assertIn(str(other / "ca.pem"), "".join(file.read_text() for file in self.edge.state_dir.glob("*.follow-*.toml")))

    def test_the_agent_recognizes_a_mounted_main_file_without_a_setting(self):
        self.write_nginx("upstream a { server 10.20.0.1:80; }")
        self.edge.init("--follow", "--from", self.files / "nginx.conf")
        self.edge.start_agent()
        self.start_nginx({"/mnt/nginx": self.files})
        self.wait_for("reads the table", "doctor")
        self.write_nginx("upstream a { server 10.20.0.2:80; }")
        self.wait_for("the files differ", "status")
        self.edge.command("reload")
        self.assertEqual((self.origins(), self.problems()), ({"a/10.20.0.1:80"}, ""))
        os.kill(self.pid, signal.SIGHUP)
        wait_until("the reload", lambda: self.origins() == {"a/10.20.0.2:80"}, 0.2)

    def test_doctor_fails_if_nginx_has_loaded_a_copy(self):
        self.write_nginx("upstream a { server 10.20.0.1:80; }")
        self.edge.init("--follow", "--from", self.files / "nginx.conf")
        self.edge.start_agent()
        self.start_nginx({"/mnt/nginx": Path(shutil.copytree(self.files, self.edge.home / "image"))})
        wait_until("the problem", lambda: "ignores nginx's loads of /mnt/nginx/nginx.conf" in self.problems(), 0.2)

    def test_haproxy_gets_no_edit_and_its_mounted_socket_is_used(self):
        file, sockets = self.files / "haproxy.cfg", Path("/run/sockets")
        sockets.mkdir()
        os.chown(sockets, 99, 99)
        mounts = {"/mnt/haproxy.cfg": file, "/mnt/sockets": sockets}
        file.write_text(HAPROXY.format("", SERVER))
        self.start_container(mounts, [*as_user(99), "--pdeathsig=KILL", self.haproxy, "-W", "-db", "-f", "/mnt/haproxy.cfg"])
        self.assertEqual(list_commands(self.edge.init("--from", file)), [])
        file.write_text(HAPROXY.format(" stats socket /mnt/sockets/admin mode 660 level admin\n", SERVER))
        os.kill(self.pid, signal.SIGUSR2)
        wait_until("the socket", (sockets / "admin").exists)
        commands = "\n".join(list_commands(self.edge.init("--from", file)))
        self.assertIn("Environment=SOCKET=/run/sockets/admin SupplementaryGroups=99", commands)

    def test_init_records_the_user_of_envoy(self):
        file = self.files / "envoy.yaml"
        endpoint = "{endpoint: {address: {socket_address: {address: 10.20.0.1, port_value: 80}}}}"
        check = "{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, tcp_health_check: {}}"
        file.write_text(
            "admin: {address: {socket_address: {address: 127.0.0.1, port_value: 8000}}}\nstatic_resources:\n  clusters:\n"
            f"  - {{name: a, health_checks: [{check}], load_assignment: {{cluster_name: a, endpoints: [{{lb_endpoints: [{endpoint}]}}]}}}}\n"
        )
        [program] = Path(need("envoy", ".ci/install envoy")).parents[1].glob("lib/*/site-packages/envoy/_bin/envoy")
        command = [*as_user(101), "--pdeathsig=KILL", "/mnt/envoy", "--disable-hot-restart", "--concurrency", "1", "-c", "/mnt/etc/envoy.yaml"]
        self.start_container({"/mnt/etc": self.files, "/mnt/envoy": program}, command)
        self.assertEqual(list_commands(self.edge.init("--follow", "--from", file)), [])
        self.assertEqual(self.section()["user"], "101")

    def test_doctor_fails_while_the_user_of_a_followed_proxy_is_not_trusted(self):
        file = self.files / "haproxy.cfg"
        file.write_text(HAPROXY.format(" stats socket /run/admin mode 666 level admin\n", SERVER))
        self.start([self.haproxy, "-db", "-f", file])
        self.edge.init("--follow", "--from", file)
        self.edge.start_agent()
        self.edge.service("sync", [*as_user(TENANT_USER), self.edge.program, "sync", "haproxy", "/run/admin"]).start()
        wait_until("the problem", lambda: f"runs as user {TENANT_USER}" in self.problems(), 0.2)


class Links(Setup):
    """Symlinks and `..` are resolved within the root directory of a proxy's container."""

    def create(self, files, links):
        for name in [*files, *links]:
            (self.edge.home / name).parent.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (self.edge.home / name).write_text(text)
        for name, target in links.items():
            (self.edge.home / name).unlink(missing_ok=True)
            (self.edge.home / name).symlink_to(target)

    def expect_pools(self, *pools):
        wait_until(f"the pools {pools}", lambda: {name.partition("/")[0] for name in self.origins()} == set(pools), 0.2)

    def test_nginx_includes_through_links_in_its_mounts_and_in_its_image(self):
        files = {f"{path}/{name}": UPSTREAM(name) for path, name in (("proxy/all", "a"), ("proxy/all", "b"), ("more", "c"), ("more", "d"), ("more", "e"))}
        # On the server, this is the target of the link `leaving`.
        files["sites/c"] = UPSTREAM("decoy")
        links = {"proxy/enabled/absolute": "/mnt/nginx/all/a", "proxy/enabled/leaving": "../../sites/c", "proxy/current": "/mnt/sites/d"}
        self.create(files, links)
        self.write_nginx("include enabled/*; include current; include /mnt/image/e;")
        command = ["sh", "-c", 'ln -s sites /mnt/image; exec "$0" -c /mnt/nginx/nginx.conf', Nginx.find_program()]
        self.start_container({"/mnt/nginx": self.files, "/mnt/sites": self.edge.home / "more"}, command, Nginx.module_env())
        self.assertEqual(self.edge.init("--follow", "--from", self.files / "nginx.conf")["warnings"], [])
        self.edge.start_agent()
        self.expect_pools("a", "c", "d", "e")
        for edit, pools in (
            (({}, {"proxy/current": "/mnt/nginx/all/b"}), ("a", "b", "c", "e")),
            (({"proxy/all/a": UPSTREAM("edited")}, {}), ("edited", "b", "c", "e")),
        ):
            self.create(*edit)
            self.wait_for("the files differ", "status")
            os.kill(self.pid, signal.SIGHUP)
            self.expect_pools(*pools)

    def test_relative_includes_start_from_the_link_to_the_main_file(self):
        self.create({"sites/a": UPSTREAM("a"), "proxy/sites/a": UPSTREAM("decoy")}, {})
        self.write_nginx("include sites/*;")
        command = ["sh", "-c", 'ln -s nginx/nginx.conf /mnt/main; exec "$0" -c /mnt/main', Nginx.find_program()]
        self.start_container({"/mnt/nginx": self.files, "/mnt/sites": self.edge.home / "sites"}, command, Nginx.module_env())
        self.assertEqual(self.edge.init("--follow", "--from", self.files / "nginx.conf")["warnings"], [])
        self.edge.start_agent()
        self.expect_pools("a")

    def test_a_vcl_includes_from_the_directory_of_its_link_and_a_tenants_link_stays_a_tenants(self):
        files = {"proxy/default.vcl": 'vcl 4.1; include +glob "./sites/*/main.vcl";\n', "proxy/shared.vcl": 'include "./backend.vcl";\n'}
        files |= {"proxy/backend.vcl": BACKEND("decoy"), "proxy/real/a/backend.vcl": BACKEND("a"), "proxy/b.vcl": BACKEND("b")}
        self.create(files, {"proxy/sites/a": "/in/real/a", "proxy/real/a/main.vcl": "/in/shared.vcl", "proxy/sites/b/main.vcl": "/in/b.vcl"})
        os.lchown(self.files / "sites/b/main.vcl", TENANT_USER, TENANT_USER)
        self.edge.init("--follow", f"--proxy-mount={self.files}:/in", "--from", self.files / "default.vcl")
        self.edge.start_agent()
        self.expect_pools("a", "b")
        [generated] = self.edge.state_dir.glob("*.follow-*.toml")
        self.assertEqual(generated.read_text().count(f'tenant = "{self.files}/sites/b/main.vcl"'), 1, generated.read_text())

    def test_haproxy_has_links_to_a_file_a_certificate_and_its_socket(self):
        sockets = Path("/run/sockets")
        sockets.mkdir()
        os.chown(sockets, 99, 99)
        main = HAPROXY.format(" stats socket /mnt/run/admin mode 660 level admin\n", SERVER)
        api = "backend api\n server a 10.20.0.1:443 check ssl ca-file /mnt/lb/ca.pem\n"
        self.create({"proxy/haproxy.cfg": main, "proxy/api": api}, {"proxy/conf.d/api.cfg": "/mnt/lb/api", "proxy/ca.pem": "/mnt/lb/real.pem"})
        request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout /dev/null -out"
        subprocess.run([*request.split(), self.files / "real.pem"], capture_output=True, check=True)
        haproxy = [*as_user(99), "--pdeathsig=KILL", self.haproxy, "-W", "-db", "-f", "/mnt/lb/haproxy.cfg", "-f", "/mnt/lb/conf.d"]
        self.start_container({"/mnt/lb": self.files, "/mnt/sockets": sockets}, ["sh", "-c", 'ln -s /mnt/sockets /mnt/run; exec "$@"', "sh", *haproxy])
        report = self.edge.init("--follow", "--from", self.files / "haproxy.cfg", self.files / "conf.d")
        self.assertEqual(report["warnings"], [])
        self.assertIn("Environment=SOCKET=/run/sockets/admin ", "\n".join(list_commands(report)))
        self.edge.start_agent()
        self.expect_pools("shop", "api")
        self.assertIn(str(self.files / "real.pem"), "".join(file.read_text() for file in self.edge.state_dir.glob("*.follow-*.toml")))


class Bridges(Setup):
    def add_bridge(self, name, network):
        subprocess.run(["ip", "-batch", "-"], input=f"link add {name} up type bridge\naddress add {network}.1/24 dev {name}", text=True, check=True)
        self.addCleanup(subprocess.run, ["ip", "link", "delete", name], check=True)

    def list_checked(self):
        # In the field srv_check_state, the bit 4 means that the check is enabled.
        return {fields[3] for fields in Haproxy(Path("/run"), socket_name="admin").read_states("shop") if int(fields[13]) & 4}

    def test_haproxy_keeps_its_own_check_on_a_local_bridge_but_not_on_a_routed_network(self):
        hosts = {"docker": "10.20.1.2", "named": "10.20.1.3", "later": "10.20.2.2", "routed": "10.20.3.2"}
        self.add_bridge("docker0", "10.20.1")
        self.add_bridge("cni0", "10.20.3")
        for host in hosts.values():
            subprocess.run(["ip", "route", "add", "local", host, "dev", "lo"], check=True)
            self.stack.enter_context(contextlib.closing(Origin(host)))
        (self.files / "hosts").write_text("10.20.1.3 app.test\n")
        subprocess.run(["mount", "--bind", self.files / "hosts", "/etc/hosts"], check=True)
        servers = "".join(f" server {name} {host}:8080 check inter 500ms\n" for name, host in (hosts | {"named": "app.test"}).items())
        file = self.files / "haproxy.cfg"
        file.write_text(HAPROXY.format(" stats socket /run/admin level admin\n", servers))
        uncovered = self.edge.init("--follow", "--from", file)["coverage"]["uncovered"]
        self.assertEqual({server["server"]: "container bridge" in server["cause"] for server in uncovered}, {"shop/docker": True, "shop/named": True})
        self.edge.start_agent()
        self.start([self.haproxy, "-db", "-f", file])
        self.edge.service("sync", [self.edge.program, "sync", "haproxy", "/run/admin"]).start()
        wait_until("the takeover", lambda: self.list_checked() == {"docker", "named"}, 0.2)
        self.assertFalse([name for name in self.origins() if "10.20.1.3" in name])
        self.add_bridge("br-0123456789ab", "10.20.2")
        wait_until("the new bridge", lambda: self.list_checked() == {"docker", "named", "later"}, 0.2)

    def test_other_origins_on_a_bridge_are_probed_with_a_warning(self):
        self.add_bridge("podman0", "10.20.1")
        file = self.files / "nginx.conf"
        file.write_text("events {} http { upstream a { server 10.20.1.2:8080; server 10.20.0.1:8080; } }\n")
        [warning] = self.edge.init("--follow", "--from", file)["warnings"]
        self.assertIn('origin "a/10.20.1.2:8080" is on a local container bridge', warning)
        (self.edge.config.parent / "origins.d/own.toml").write_text('[[origin]]\nname = "own"\nkind = "tcp"\naddress = "10.20.1.3:80"\n')
        self.edge.start_agent()
        self.assertEqual(len(self.origins()), 3)
        self.assertEqual(self.edge.command("doctor").count("and 1 more are on a local container bridge"), 1)

    def test_doctor_warns_about_a_host_name_that_nginx_resolves_to_a_bridge(self):
        self.add_bridge("docker0", "10.20.1")
        (self.files / "hosts").write_text("10.20.1.3 app.test\n10.20.0.1 remote.test\n")
        subprocess.run(["mount", "--bind", self.files / "hosts", "/etc/hosts"], check=True)
        self.write_nginx("upstream a { server app.test:8080; server remote.test:8080; }")
        self.edge.init("--follow", "--from", self.files / "nginx.conf")
        self.edge.start_agent()
        self.start_nginx({"/mnt/nginx": self.files})
        self.wait_for('origin "a/app.test:8080" is on a local container bridge', "doctor")
