"""`watchfire init` and the agent resolve symlinks and `..` within the root directory of a proxy's container."""

import os
import signal
import subprocess
from pathlib import Path

from proxies.drivers.nginx import Nginx
from proxies.fixtures.edge import TENANT_USER, as_user
from proxies.fixtures.sandbox import wait_until
from proxies.tests import test_setup
from proxies.tests.test_setup import HAPROXY, SERVER, list_commands

UPSTREAM = "upstream {} {{ server 10.20.0.1:80; }}\n".format
BACKEND = 'backend {} {{ .host = "10.20.0.1"; .probe = {{}} }}\n'.format


class Links(test_setup.Setup):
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
