"""The module kit builds a module that the given proxy loads, without Rust."""

import contextlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

from proxies.drivers import nginx
from proxies.fixtures import nginx_proxy, varnish_proxy
from proxies.fixtures.edge import Edge
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import (
    LIBRARY_DIR,
    REPOSITORY,
    need,
    wait_until,
)
from proxies.fixtures.traffic import Origin, clients

sys.path.append(str(REPOSITORY / "tools/package"))
import contents
from shell import VERSION

NAME = f"watchfire-modules-{VERSION}-{platform.machine()}-unknown-linux-gnu"
NGINX_SOURCE = nginx.SOURCE or "/usr/share/nginx/src"
SHOP = "upstream shop { server 10.20.0.1:8080 max_fails=0; server 10.20.0.2:8080 max_fails=0; }"


class Kit(Case):
    def setUp(self):
        super().setUp()
        self.stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(self.stack)
        self.home = self.edge.home
        self.origins = [self.stack.enter_context(contextlib.closing(Origin(f"10.20.0.{n}"))) for n in (1, 2)]
        contents.add_module_kit(self.home / NAME, LIBRARY_DIR / "libwatchfire_table.a")
        directories = [path for path in os.environ["PATH"].split(":") if not shutil.which("rustc", path=path)]
        # The CIS benchmarks require this option for /tmp.
        temporary = self.home / "noexec"
        temporary.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "noexec", "none", temporary], check=True)
        self.stack.callback(subprocess.run, ["umount", "--lazy", temporary])
        self.env = os.environ | {"PATH": ":".join([*directories, "/usr/sbin"]), "TMPDIR": str(temporary)}

    def build(self, proxy, program, *options):
        command = [self.home / NAME / "build-module", proxy, "--program", program, *options]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, check=False)

    def install(self, proxy, program):
        result = self.build(proxy, program, "--output", self.home / "modules", "--json")
        self.assertEqual(result.returncode, 0, result.stderr)
        return json.loads(result.stdout)["files"]

    def assert_steering_and_reports(self):
        self.wait_for("Watchfire covers 2 of 2 servers", "status")
        with clients(8000, 50) as load:
            # Only the agent knows of an override.
            name = json.loads(self.edge.command("table", "dump", "--json"))["origins"][0]["name"]
            self.edge.command("origin", "down", name)
            wait_until("the override", lambda: len(load.sample()) == 1)
            for origin in self.origins:
                origin.client_status = 503
            wait_until("a report", lambda: any(count for name, count in self.edge.status()["counters"].items() if name.startswith("reports_")), 0.2)

    def write_nginx_file(self, head="", http=""):
        paths = "".join(f"{name}_temp_path {self.home}/temp;" for name in nginx_proxy.TEMP_PATHS)
        site = "server { listen 127.0.0.1:8000; location / { proxy_pass http://shop; proxy_next_upstream off; } }"
        file = self.home / "nginx.conf"
        file.write_text(
            f"{head} user root; daemon off; pid {self.home}/pid; error_log stderr;\nevents {{}}\n"
            f"http {{\n{http} access_log off; {paths}\n{SHOP}\n{site}\n}}\n"
        )
        return file


class Nginx(Kit):
    def cover(self, directory):
        """Lets the test write to `directory` without changing the host."""
        upper, work = (self.home / f"{name}{directory.replace('/', '-')}" for name in ("upper", "work"))
        upper.mkdir()
        work.mkdir()
        subprocess.run(["mount", "-t", "overlay", "-o", f"lowerdir={directory},upperdir={upper},workdir={work}", "none", directory], check=True)
        self.stack.callback(subprocess.run, ["umount", "--lazy", directory])

    def test_the_steps_of_init_adopt_an_nginx_under_usr_local_without_a_failed_request(self):
        self.cover("/usr/local")
        self.cover(str(Path(need("/usr/lib/nginx", "apt-get install nginx"))))
        for directory in ("sbin", "logs"):
            os.makedirs(f"/usr/local/nginx/{directory}", exist_ok=True)
        program = shutil.copy(nginx.Nginx.find_program(), "/usr/local/nginx/sbin/nginx")
        version = re.search(r'NGINX_VERSION +"(.*)"', Path(NGINX_SOURCE, "src/core/nginx.h").read_text())[1]
        os.symlink(NGINX_SOURCE, f"/usr/local/src/nginx-{version}")
        subprocess.run(["tar", "--remove-files", "-I", "gzip -1", "-cf", f"{NAME}.tar.gz", NAME], cwd=self.home, check=True)
        file = self.write_nginx_file()
        self.stack.enter_context(nginx.Nginx(self.home, ["-c", file], program=program, port=8000).run())
        report = self.edge.init("--avoid", "--health-path", "/health", "--follow", "--from", file)
        self.assertEqual(report["proxy"]["program"], program)
        self.edge.start_agent()
        commands = [line for step in report["steps"] if step["phase"] == "steering" for line in step["commands"]]
        with clients(8000, 50) as load:
            subprocess.run(["bash", "-ec", "\n".join(["apt-get() { :; }", *commands])], cwd=self.home, env=self.env, check=True)
            self.wait_for('"state":"steering"', "status", "--json")
        self.assertEqual(load.failures, [])
        self.assert_steering_and_reports()


class Fork(Kit):
    def fork(self, before):
        """Returns a copy of nginx's source that has a further field `before` a line of its upstreams."""
        source = Path(shutil.copytree(need("/usr/share/nginx/src", "apt-get install nginx-dev"), self.home / "fork"))
        header = source / "src/http/ngx_http_upstream_round_robin.h"
        text, count = re.subn(before, r"ngx_uint_t added; \g<0>", header.read_text(), count=1)
        self.assertEqual(count, 1)
        header.write_text(text)
        return source

    def test_the_kit_rejects_the_source_of_another_build(self):
        result = self.build("nginx", "nginx", "--source", self.fork(r"ngx_uint_t +total_weight;"), "--output", self.home / "modules")
        self.assertIn("their structures differ", result.stderr)
        self.assertEqual((result.returncode, (self.home / "modules").exists()), (1, False))

    def test_a_module_in_another_build_is_inactive_and_says_so(self):
        script = [nginx.MODULE_DIR / "build.sh", self.home, self.fork(r"ngx_uint_t +down;")]
        env = self.env | {"WATCHFIRE_STATIC_LIBRARY": str(self.home / NAME / "lib/libwatchfire_table.a")}
        module = subprocess.check_output(script, env=env, text=True).split()[0]
        file = self.write_nginx_file(f"load_module {module};", "watchfire; watchfire_reports /run/watchfire/reports.sock;")
        self.edge.init("--follow", "--from", file)
        self.edge.start_agent()
        self.stack.enter_context(nginx.Nginx(self.home, ["-c", file]).run())
        self.wait_for("fails: the module was compiled for another build", "doctor")
        self.wait_for("0 of 2 servers", "doctor")
        self.edge.command("origin", "down", "shop/10.20.0.1:8080")
        with clients(8000, 50) as load:
            self.assertEqual(len(load.sample()), 2)
        self.assertEqual(load.failures, [])


class Varnish(Kit):
    def test_the_vmod_steers_and_reports(self):
        varnish = varnish_proxy.configure(8000)
        [vmod] = self.install("varnish", need("varnishd", "apt-get install varnish"))
        varnish.vmod_dir = Path(vmod).parent
        probe = '.probe = { .url = "/health"; .interval = 1s; }'
        backends = "".join(varnish_proxy.backend(f"shop{n}", origin, probe) for n, origin in enumerate(self.origins))
        vcl = varnish_proxy.program(
            backends, "watchfire.attach(); new shop = directors.round_robin(); shop.add_backend(shop0); shop.add_backend(shop1);"
        )
        (self.home / "default.vcl").write_text(vcl)
        self.edge.init("--follow", "--from", self.home / "default.vcl")
        self.edge.start_agent()
        with varnish.run_vcl(vcl):
            self.assert_steering_and_reports()


class Envoy(Kit):
    def test_envoy_loads_a_module_that_needs_no_library_of_watchfire(self):
        [module] = self.install("envoy", need("envoy", ".ci/install envoy"))
        self.assertNotIn("libwatchfire_table", subprocess.check_output(["readelf", "--dynamic", module], text=True))


class Versions(Kit):
    def test_an_unsupported_version_gets_one_sentence(self):
        program = self.home / "proxy"
        for proxy, banner, expected in (
            ("nginx", "nginx version: nginx/1.16.1", "nginx 1.16.1 is not supported"),
            ("nginx", "nginx version: openresty/1.15.8.3", "nginx 1.15.8 is not supported"),
            ("nginx", "Angie version: Angie/1.12.1", "Angie is not supported"),
            ("nginx", "nginx version: nginx/1.99.0", "failed to find the source of nginx 1.99.0"),
            ("varnish", "varnishd (varnish-6.0.16 revision 0)", "version 6.0.16 is not supported"),
            ("varnish", "varnishd (varnish-7.4.3 revision 0)", "failed to find the headers of version 7.4.3"),
            ("envoy", "envoy  version: 0123abc/1.36.2/Clean/RELEASE/BoringSSL", "Envoy 1.36.2 is not supported"),
        ):
            program.write_text(f"#!/bin/sh\necho '{banner}'\n")
            program.chmod(0o755)
            result = self.build(proxy, program, "--output", self.home / "modules")
            self.assertEqual((result.returncode, len(result.stderr.splitlines())), (1, 1), result.stderr)
            self.assertIn(expected, result.stderr)
