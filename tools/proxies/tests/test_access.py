"""A running proxy gains access to the table and the sockets without a restart, and no other account does."""

import contextlib
import os
import shutil
import struct
import subprocess
from pathlib import Path

from proxies.drivers.base import fetch
from proxies.drivers.varnish import Varnish
from proxies.fixtures.edge import (
    AGENT_USER,
    TABLE,
    TENANT_USER,
    Edge,
    as_user,
    replace_file,
)
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.traffic import Origin

READERS = "watchfire-readers"
VCL = 'vcl 4.1;\nbackend shop { .host = "10.20.0.1"; .port = "8080"; .probe = { .url = "/health"; .interval = 1s; .initial = 3; } }\n'
FILES = {TABLE: "-r", f"{TABLE}.sync": "-w", f"{TABLE}.link": "-w", "/run/watchfire/reports.sock": "-w"}


class Access(Case):
    def setUp(self):
        super().setUp()
        self.stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(self.stack)
        # The accounts change only in the sandbox.
        upper, work = Path("/var/lib/upper"), Path("/var/lib/work")
        upper.mkdir()
        work.mkdir()
        subprocess.run(["mount", "-t", "overlay", "-o", f"lowerdir=/etc,upperdir={upper},workdir={work}", "none", "/etc"], check=True)
        self.stack.callback(subprocess.run, ["umount", "--lazy", "/etc"])
        self.run_script(
            f"sed -i /^watchfire/d /etc/passwd /etc/group; rm -f /etc/gshadow; echo {READERS}:x:{AGENT_USER + 1}: >> /etc/group;"
            f" echo tenant:x:{TENANT_USER}:{TENANT_USER}::/:/bin/false >> /etc/passwd"
        )
        user = [*as_user(AGENT_USER)[:-1], f"--groups={AGENT_USER + 1}"]
        self.edge.agent.command = [*user, self.edge.program, "run", "--config", self.edge.config]

    def run_script(self, script):
        environment = os.environ | {"PATH": f"{os.environ['PATH']}:/usr/sbin"}
        subprocess.run(["bash", "-ec", script], env=environment, stdout=subprocess.DEVNULL, check=True)

    def start_agent(self, *options):
        report = self.edge.init(*options)
        replace_file(self.edge.config, self.edge.config.read_text().replace('mode = "0644"', "capacity = 16"))
        self.edge.start_agent()
        return report

    def list_usable(self, user):
        """Returns the files that a process of `user` can use, although it has no groups."""
        return [file for file, test in FILES.items() if subprocess.run([*as_user(user), "test", test, file], check=False).returncode == 0]

    def replace_table(self):
        inode = TABLE.stat().st_ino
        text = "".join(f'[[origin]]\nname = "o{n}"\naddress = "10.20.0.1:8080"\nkind = "tcp"\n' for n in range(200))
        (self.edge.config.parent / "origins.d").mkdir(exist_ok=True)
        replace_file(self.edge.config.parent / "origins.d/many.toml", text)
        self.edge.command("reload")
        wait_until("the larger table", lambda: TABLE.stat().st_ino != inode)

    def test_the_trial_and_its_end_keep_the_cache_of_varnish(self):
        origin = self.stack.enter_context(contextlib.closing(Origin("10.20.0.1")))
        file = self.edge.home / "default.vcl"
        file.write_text(VCL)
        varnish = Varnish(home=self.edge.home, port=8000, file=file, jail="unix,user=vcache", vmod_dir=Varnish.build())
        self.stack.enter_context(varnish.run())
        worker = varnish.child_pid()

        def count_fetches():
            before = origin.requests
            self.assertEqual({fetch(8000, f"/{n}") for n in range(50)}, {origin.address})
            return origin.requests - before

        self.assertEqual((count_fetches(), count_fetches()), (50, 0))
        steps = self.start_agent("--follow", "--proxy-unit", "cache", "--from", file)["steps"]
        load = f"varnishadm {' '.join(varnish.instance_options)}"
        shims = f'systemctl() {{ [ "$*" = "reload cache" ] && {load} vcl.load v$$ {file} && {load} vcl.use v$$; }}\n'
        for step, state in zip(steps[1:3], ("trial", "steering"), strict=True):
            commands = [line for line in step["commands"] if not line.startswith(("apt-get", "tar ", "watchfire-modules"))]
            self.run_script(shims + "\n".join(commands))
            self.wait_for(f'"state":"{state}"', "status", "--json")
            self.wait_for("reads the table", "doctor")
            self.assertEqual(count_fetches(), 0)
        self.assertNotIn("permission denied", varnish.log())

        for change, verdict in ((self.replace_table, "down"), (self.edge.agent.restart, "auto")):
            change()
            self.edge.start_agent()
            self.edge.command("origin", verdict, "shop")
            wait_until("the verdict", lambda verdict=verdict: ("sick" in varnish.admin("backend.list")) == (verdict == "down"), 0.2)
            self.wait_for("reads the table", "doctor")
            self.assertEqual(self.list_usable(TENANT_USER), [])
        self.assertEqual((count_fetches(), varnish.child_pid()), (0, worker))

    def test_access_follows_the_group_and_has_no_gap_when_the_table_is_replaced(self):
        need("usermod", "Debian: passwd")
        self.start_agent()
        self.assertEqual(self.list_usable(TENANT_USER), [])
        self.run_script(f"usermod --append --groups {READERS} tenant")
        wait_until("the access", lambda: self.list_usable(TENANT_USER) == list(FILES), 0.1)
        self.assertEqual(TABLE.stat().st_mode & 0o777, 0o640)
        reader = self.edge.service("reader", [*as_user(TENANT_USER), "sh", "-c", f"while [ -r {TABLE} -a ! -w {TABLE} ]; do sleep .02; done"])
        reader.start()
        self.replace_table()
        self.assertEqual((self.list_usable(TENANT_USER), self.list_usable(TENANT_USER + 1)), (list(FILES), []))
        self.assertIsNone(reader.process.poll())
        # The next agent adopts the table with its ACL.
        self.edge.agent.stop()
        self.run_script(f"gpasswd --delete tenant {READERS}")
        self.edge.start_agent()
        wait_until("the revocation", lambda: self.list_usable(TENANT_USER) == [], 0.1)

    def test_the_default_acl_of_the_directory_still_applies(self):
        entries = [(1, 7, -1), (2, 6, TENANT_USER + 1), (4, 6, -1), (16, 6, -1), (32, 0, -1)]
        os.setxattr(TABLE.parent, "system.posix_acl_default", b"\2\0\0\0" + b"".join(struct.pack("<HHi", *entry) for entry in entries))
        self.run_script(f"usermod --append --groups {READERS} tenant")
        self.start_agent()
        wait_until("the access", lambda: self.list_usable(TENANT_USER) == list(FILES), 0.1)
        self.assertEqual(self.list_usable(TENANT_USER + 1), list(FILES))

    def test_the_steps_do_not_outdate_the_snapshot_of_a_source_that_the_agent_cannot_read(self):
        self.run_script(f"echo watchfire:x:{AGENT_USER}:{AGENT_USER}::/:/bin/false >> /etc/passwd; echo watchfire:x:{AGENT_USER}: >> /etc/group")
        self.edge.config.parent.mkdir(mode=0o750)
        os.chown(self.edge.config.parent, 0, AGENT_USER)
        self.stack.enter_context(contextlib.closing(Origin("10.20.0.1")))
        file = self.edge.home / "default.vcl"
        replace_file(file, VCL, mode=0o640)
        shutil.chown(file, group="varnish")
        varnish = Varnish(home=self.edge.home, port=8000, file=file, jail="unix,user=vcache", vmod_dir=Varnish.build())
        self.stack.enter_context(varnish.run())
        report = self.edge.init("--proxy-unit", "cache", "--from", file)
        snapshot = self.edge.config.parent / "origins.d/varnish.toml"
        self.assertEqual((report["follows"], snapshot.stat().st_mode & 0o777), (False, 0o640))
        self.edge.start_agent()
        for step in report["steps"][1:3]:
            edits = [line for line in step["commands"] if "watchfire-undo" in line]
            self.run_script("systemctl() { :; }\n" + "\n".join(edits))
        self.assertIn("watchfire.attach()", file.read_text())
        self.edge.command("reload")
        self.wait_for('"outdated_snapshots":[]', "status", "--json")
        file.write_text(file.read_text().replace("/health", "/ready"))
        self.wait_for("the proxy's own check decides for 1 server", "status", "--json")
