"""`watchfire init` prints a command only if it addresses the running proxy: its unit, its next program and its files."""

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from proxies.drivers.haproxy import Haproxy
from proxies.drivers.nginx import Nginx
from proxies.fixtures import nginx_proxy
from proxies.fixtures.edge import Edge
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import is_listening, need, wait_until

HAPROXY = "global\n maxconn 100\ndefaults\n timeout connect 1s\n timeout client 5s\n timeout server 5s\nlisten shop\n bind 127.0.0.1:8000\n"
SERVER = " server a 10.20.0.1:8080 check\n"
UPSTREAM = "upstream a { server 10.20.0.1:8080; }\n"
BACKEND = 'backend a { .host = "10.20.0.1"; .probe = {} }\n'
CLUSTER = (
    "name: a, health_checks: [{timeout: 1s, interval: 1s, healthy_threshold: 1, unhealthy_threshold: 1, tcp_health_check: {}}], load_assignment: "
    "{cluster_name: a, endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 10.20.0.1, port_value: 80}}}}]}]}"
)
ADMIN = "admin: {address: {socket_address: {address: 127.0.0.1, port_value: 8000}}}\n"


def join_commands(report: Any) -> str:
    return "\n".join(line for step in report["steps"] for line in step["commands"] if not line.startswith("watchfire run"))


class Running(Case):
    def setUp(self) -> None:
        super().setUp()
        self.stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(self.stack)
        self.home = self.edge.home
        self.started = 0

    def write(self, name: str, text: str) -> Path:
        file = self.home / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def start(self, command: Sequence[str | Path], unit: str | None = "lb", port: int = 8000) -> int:
        """Runs `command` in `home`, as the main process of the service `unit`."""
        self.started += 1
        service = self.edge.service(f"proxy-{self.started}", command)
        service.start()
        wait_until("the proxy", lambda: is_listening(port))
        self.move(service.process.pid, f"/system.slice/{unit}.service" if unit else "/user.slice/session-1.scope")
        if unit:
            self.imitate_systemd(service.process.pid, unit=unit)
        return service.process.pid

    def move(self, pid: int, cgroup: str) -> None:
        subprocess.run(["mount", "--bind", self.write(f"cgroup-{pid}", f"0::{cgroup}\n"), f"/proc/{pid}/cgroup"], check=True)

    def imitate_systemd(self, pid: int, command_line: str = "", unit: str = "lb") -> None:
        """Defines the properties of `unit`. `tools/package/startup.sh` uses the real systemd."""
        Path("/run/systemd/system").mkdir(parents=True, exist_ok=True)
        start = f"{{ path={command_line.split()[0]} ; argv[]={command_line} ; ignore_errors=no ; pid=0 }}" if command_line else ""
        self.write(f"units/{unit}.service", f"MainPID={pid}\nExecStart={start}\n")
        self.write("shims/systemctl", f'#!/bin/sh\nfor unit; do :; done\ncat "{self.home}/units/$unit"\n').chmod(0o755)
        self.enterContext(mock.patch.dict(os.environ, PATH=f"{self.home}/shims:{os.environ['PATH']}"))

    def cover(self, directory: str) -> None:
        subprocess.run(["mount", "-t", "tmpfs", "none", directory], check=True)
        self.stack.callback(subprocess.run, ["umount", "--lazy", directory])

    def expect_commands(self, *arguments: str | Path) -> str:
        report = self.edge.init("--from", *arguments)
        self.assertEqual((report["proxy"].get("unknown"), report["warnings"]), (None, []))
        self.assertIn("; false; fi", join_commands(report))
        return join_commands(report)

    def expect_lines(self, cause: str, *arguments: str | Path, warns: bool = True) -> None:
        report = self.edge.init("--from", *arguments)
        self.assertIn(cause, " ".join(step["text"] for step in report["steps"]))
        self.assertEqual(cause in " ".join(report["warnings"]), warns, report["warnings"])
        self.assertTrue([step for step in report["steps"] if step["edits"]])
        # Without a warning, Watchfire's own units for HAProxy can still be set up.
        own = "watchfire-(sync|trial)-haproxy|daemon-reload"
        self.assertEqual([line for line in join_commands(report).splitlines() if warns or not re.search(own, line)], [])

    def run_test(self, commands: str) -> None:
        """Runs the test of the configuration among `commands`, from another directory than the proxy's."""
        test = commands.rpartition("\nif ")[2].partition(" && systemctl")[0]
        result = subprocess.run(["bash", "-c", test], cwd="/", capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, (test, result.stdout, result.stderr))

    def upgrade(self, program: Path) -> None:
        """Replaces `program` with a build that has other bytes."""
        content = program.read_bytes()
        program.unlink()
        program.write_bytes(content + b"\0")
        program.chmod(0o755)


class HaproxyFiles(Running):
    def start_haproxy(self, *arguments: str | Path, unit: str | None = "lb") -> int:
        return self.start([Haproxy.find_program(), "-W", "-db", *arguments], unit)

    def test_all_files_must_be_given_in_their_order(self) -> None:
        main, more = self.write("haproxy.cfg", HAPROXY + SERVER), self.home / "conf.d"
        self.write("conf.d/ignored.txt", "")
        self.start_haproxy("-f", main, "-f", more)
        self.expect_commands(main)
        api = self.write("conf.d/api.cfg", "backend api\n" + SERVER)
        other = self.write("other.cfg", "backend other\n" + SERVER)
        for given in ([main], [api], [more, main], [main, more, other]):
            self.expect_lines(f"with --from {main} {more}", *given)
        self.expect_commands(main, more)
        self.expect_commands(main, api)
        report = self.edge.init("--from", main, "--proxy-program", Haproxy.find_program(), "--proxy-unit", "lb")
        self.assertIn(f"-c -f {main} -f {more}", join_commands(report))
        self.assertIn(str(more), report["warnings"][0])

    def test_relative_paths_start_from_the_directory_of_the_process(self) -> None:
        self.write("lb/hosts.acl", "10.0.0.1\n")
        file = self.write("lb/haproxy.cfg", HAPROXY + " acl a src -f hosts.acl\n" + SERVER)
        self.start([Haproxy.find_program(), "-db", "-C", "lb", "-f", "haproxy.cfg"])
        self.run_test(self.expect_commands(file))

    def test_a_reload_starts_the_new_program(self) -> None:
        file, link = self.write("haproxy.cfg", HAPROXY + SERVER), self.home / "haproxy"
        link.symlink_to(Haproxy.find_program())
        self.start([link, "-W", "-db", "-f", file])
        link.unlink()
        link.symlink_to(shutil.copy(Haproxy.find_program(), self.home / "haproxy-new"))
        self.assertIn(f"if {self.home}/haproxy-new -c ", self.expect_commands(file))

    def test_the_unit_must_be_the_processs_own(self) -> None:
        file = self.write("haproxy.cfg", HAPROXY + SERVER)
        older = self.stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
        pid = self.start_haproxy("-f", file, unit=None)
        self.expect_lines("no systemd service has started", file, warns=False)
        self.assertIn("systemctl reload mine", self.expect_commands(file, "--proxy-unit", "mine"))
        for unit in ("cron", "haproxy-exporter", "haproxy"):
            for member in (older.pid, pid):
                self.write(f"cgroup-{member}", f"0::/system.slice/{unit}.service\n")
            self.move(older.pid, f"/system.slice/{unit}.service")
            self.imitate_systemd(older.pid, unit=unit)
            self.expect_lines("is not its main process", file, warns=False)
        self.write(f"cgroup-{pid}", "0::/system.slice/rc-local.service\n")
        self.expect_lines("has not reported its main process", file, warns=False)
        self.imitate_systemd(0, "/etc/rc.local start", "rc-local")
        self.expect_lines("is not its main process", file, warns=False)
        self.imitate_systemd(pid, f"{Haproxy.find_program()} -Ws -f $CONFIG", "rc-local")
        self.assertIn("systemctl reload rc-local", self.expect_commands(file))
        self.imitate_systemd(pid, f"{Haproxy.find_program()} -Ws -f {file} -f /etc/more.cfg", "rc-local")
        self.expect_lines("will next start with other files", file)

    def test_the_main_process_counts_while_an_older_one_closes_its_connections(self) -> None:
        file = self.write("haproxy.cfg", HAPROXY.replace("127.0.0.1:8000", '"127.0.0.1:${PORT}"') + SERVER)
        for port in (8000, 8001):
            self.start(["env", f"PORT={port}", Haproxy.find_program(), "-db", "-f", file], port=port)
        self.assertIn("systemctl reload lb", self.expect_commands(file))

    def test_two_services_that_share_a_file_need_a_choice(self) -> None:
        file = self.write("haproxy.cfg", HAPROXY.replace("127.0.0.1:8000", '"127.0.0.1:${PORT}"') + SERVER)
        for port in (8000, 8001):
            self.start(["env", f"PORT={port}", Haproxy.find_program(), "-db", "-f", file], f"lb@{port}", port)
        self.expect_lines("load this file", file)
        self.assertIn("systemctl reload lb@8001", self.expect_commands(file, "--proxy-unit", "lb@8001"))

    def test_a_chroot_does_not_make_the_packaged_proxy_look_stopped(self) -> None:
        self.cover(need("/etc/haproxy", "apt-get install haproxy"))
        file = self.write("/etc/haproxy/haproxy.cfg", f"global\n chroot {self.home}\n{HAPROXY}{SERVER}")
        pid = self.start([Haproxy.find_program(), "-db", "-f", file], unit=None)
        wait_until("the chroot", lambda: os.readlink(f"/proc/{pid}/root") != "/")
        self.expect_lines("hides its files", file, warns=False)
        self.expect_commands(file, "--proxy-program", Haproxy.find_program(), "--proxy-unit", "lb")

    def test_the_packaged_file_keeps_its_steps_only_while_its_service_is_stopped(self) -> None:
        self.cover(need("/etc/haproxy", "apt-get install haproxy"))
        packaged = self.write("/etc/haproxy/haproxy.cfg", HAPROXY + SERVER)
        self.assertIn("try-reload-or-restart haproxy", self.expect_commands(packaged))
        pid = self.start_haproxy("-f", self.write("other.cfg", HAPROXY + SERVER))
        self.assertIn("try-reload-or-restart haproxy", self.expect_commands(packaged))
        self.write(f"cgroup-{pid}", "0::/system.slice/haproxy.service\n")
        self.expect_lines("the service haproxy is running", packaged, warns=False)


class NginxFiles(Running):
    def setUp(self) -> None:
        super().setUp()
        paths = "".join(f"{name}_temp_path {self.home}/temp;" for name in nginx_proxy.TEMP_PATHS)
        http = f"access_log off; {paths} server {{ listen 8000; }} include sites/*;"
        self.file = self.write("lb/nginx.conf", f"user root; daemon off; pid pid; error_log stderr;\nevents {{}}\nhttp {{\n{http}\n}}\n")
        self.write("lb/sites/a", UPSTREAM)
        self.program = Path(shutil.copy(Nginx.find_program(), self.home / "nginx"))

    def start_nginx(self, *command: str | Path, unit: str | None = "lb") -> int:
        pid = self.start([*(command or [self.program]), "-p", "lb", "-c", "nginx.conf"], unit)
        wait_until("the master", lambda: "master process" in Path(f"/proc/{pid}/cmdline").read_text())
        return pid

    def test_a_relative_prefix_and_the_pid_file_are_those_of_the_process(self) -> None:
        self.start_nginx(Nginx.find_program(), unit=None)
        commands = self.expect_commands(self.file)
        self.assertIn(f"-p {self.home}/lb -c {self.file} -s reload", commands)
        self.assertNotIn("systemctl", commands)
        self.write("lb/pid", "1\n")
        self.expect_lines("does not contain its ID", self.file, warns=False)

    def test_a_new_program_needs_a_restart_first(self) -> None:
        self.start_nginx()
        old = self.program.rename(self.home / "nginx.old")
        self.expect_lines("does not exist", self.file)
        shutil.copy(old, self.program)
        self.assertIn(f"if {self.program} -p", self.expect_commands(self.file))
        self.upgrade(self.program)
        self.expect_lines("runs another build", self.file)
        old.unlink()
        self.expect_lines("runs another build", self.file)
        self.assertIn(" -t && ", join_commands(self.edge.init("--from", self.file, "--proxy-program", self.program)))

    def test_a_symlink_or_the_unit_can_select_a_new_program(self) -> None:
        link, new = self.home / "current", Path(shutil.copy(self.program, self.home / "nginx-new"))
        link.symlink_to(self.program)
        self.upgrade(new)
        pid = self.start_nginx("./current")
        self.imitate_systemd(pid, f"{link} -p lb -c nginx.conf")
        self.expect_commands(self.file)
        self.imitate_systemd(pid, f"{new} -p lb -c nginx.conf")
        self.expect_lines(f"than {new}", self.file)
        shutil.rmtree("/run/systemd")
        link.unlink()
        link.symlink_to(new)
        self.expect_lines(f"than {new}", self.file)

    def test_systemd_searches_for_a_program_without_a_directory(self) -> None:
        pid = self.start_nginx(Nginx.find_program())
        for start in ("nginx", "sh -c exec nginx", "env A=1 nginx"):
            self.imitate_systemd(pid, f"{start} -p lb -c nginx.conf")
            self.assertIn("systemctl reload lb", self.expect_commands(self.file))
            self.imitate_systemd(pid, f"{start} -p lb -c other.conf")
            self.expect_lines("will next start with other files", self.file)

    def test_another_link_to_the_file_must_have_the_same_includes(self) -> None:
        self.start_nginx()
        (self.home / "alias").symlink_to("lb")
        self.assertIn(f"-c {self.file} -t", self.expect_commands(self.home / "alias/nginx.conf"))
        self.write("copy/sites/a", UPSTREAM)
        (self.home / "copy/nginx.conf").symlink_to(self.file)
        self.expect_lines(f"includes {self.home}/lb/sites", self.home / "copy/nginx.conf")

    def start_with_mount(self, source: str, target: str) -> None:
        self.start_nginx("unshare", "-m", "sh", "-c", f'mount --bind {source} {target} && exec "$@"', "sh", self.program)

    def test_an_unrelated_mount_keeps_the_steps(self) -> None:
        self.start_with_mount("lb", "/mnt")
        self.expect_commands(self.file)

    def test_a_mount_can_hide_the_target_of_an_included_symlink(self) -> None:
        (self.home / "lb/sites/b").symlink_to(self.write("available/b", ""))
        self.write("private/b", "")
        self.start_with_mount("private", "available")
        self.expect_lines(f"another {self.home}/lb/sites/b in its mount namespace", self.file)

    def test_a_mount_can_hide_the_main_file(self) -> None:
        shutil.copytree(self.home / "lb", self.home / "private")
        self.start_with_mount("private", "lb")
        self.expect_lines(f"another {self.file} in its mount namespace", self.file)

    def test_a_truncated_title_may_lack_an_option(self) -> None:
        self.start_nginx("env", "-i", self.program, "-p", "lb", "-c", "nginx.conf", "-g", "worker_processes 1;")
        self.expect_lines("has truncated the command line", self.file)


class VarnishFiles(Running):
    def start_varnish(self, *arguments: str | Path) -> None:
        self.program = Path(shutil.copy(need("varnishd", "apt-get install varnish"), self.home))
        self.start([self.program, "-j", "none", "-F", "-n", self.home / "instance", "-a", "127.0.0.1:8000", *arguments])

    def test_relative_paths_follow_vcl_path_and_the_program_must_be_current(self) -> None:
        file = self.write("main/default.vcl", 'vcl 4.1;\ninclude "backends.vcl";\n')
        self.write("main/backends.vcl", BACKEND)
        (self.home / "first").mkdir()
        self.start_varnish("-p", f"vcl_path={self.home}/first:{self.home}/main", "-f", "default.vcl")
        self.expect_commands(file)
        first = self.write("first/backends.vcl", BACKEND)
        self.expect_lines(f"includes {first}", file)
        first.unlink()
        self.upgrade(self.program)
        self.expect_lines("runs another build", file)

    def test_only_the_last_vcl_is_active(self) -> None:
        unused, active = (self.write(name, "vcl 4.1;\n" + BACKEND) for name in ("a.vcl", "b.vcl"))
        self.start_varnish("-f", unused, "-f", active)
        self.expect_commands(active)
        self.expect_lines(f"with --from {active}", unused)


class EnvoyFiles(Running):
    def test_relative_paths_start_from_the_directory_of_the_process(self) -> None:
        resource = f'resources: [{{"@type": type.googleapis.com/envoy.config.cluster.v3.Cluster, {CLUSTER}}}]\n'
        clusters, unused = self.write("clusters.yaml", resource), self.write("unused.yaml", resource)
        dynamic = f"dynamic_resources:\n  # path: {unused}\n  cds_config: {{path_config_source: {{path: ./clusters.yaml}}}}\n"
        static = f"static_resources: {{clusters: [{{{CLUSTER.replace('name: a', 'name: b')}}}]}}\n"
        bootstrap = self.write("lb/envoy.yaml", f"node: {{id: a, cluster: a}}\n{ADMIN}{dynamic}{static}")
        pid = self.start([need("envoy", ".ci/install envoy"), "--disable-hot-restart", "--concurrency", "1", "-c", "lb/envoy.yaml"])
        report = self.edge.init("--from", clusters)
        self.assertIn("lb.service.d", join_commands(report), report["proxy"])
        self.assertIsNone(self.edge.init("--from", unused)["proxy"]["pid"])
        report = self.edge.init("--from", bootstrap)
        self.assertEqual(report["proxy"]["program"], os.readlink(f"/proc/{pid}/exe"))
        self.run_test(join_commands(report))
