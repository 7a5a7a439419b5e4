"""A host name with four addresses, one of them dead: the proxies stop using that address only."""

import contextlib
import subprocess
import unittest

from proxies.fixtures import haproxy_proxy, nginx_proxy
from proxies.fixtures.contract import PORT, expect_only, set_health
from proxies.fixtures.pop import DOWN, DRAINING, UP, Pop, origins_file
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import Origin, clients, name_server

NAME = "shop.test:8080"
NAME_SERVER = ("127.0.0.1", 53)


def entry(origin: Origin) -> str:
    return f"shop/{origin.address}"


class EachAddress(unittest.TestCase):
    def setUp(self) -> None:
        self.origins = [self.start_origin(number) for number in range(1, 5)]
        self.enterContext(name_server(lambda: [it.host for it in self.origins]))
        definition = origins_file({"shop": NAME}, 'addresses = "each"')
        resolver = f'[resolver]\nnameservers = ["{NAME_SERVER[0]}"]\nttl_min = "1s"\n'
        self.pop = self.enterContext(Pop.run(definition, config=resolver))
        for origin in self.origins:
            self.pop.table.wait_for(entry(origin), UP)

    def start_origin(self, number: int) -> Origin:
        return self.enterContext(contextlib.closing(Origin(f"127.0.1.{number}")))

    def assert_avoids_only_the_dead_address(self) -> None:
        # The dead origin still answers clients, so only the verdict can keep requests from it.
        pop, origins = self.pop, self.origins
        dead, others = origins[1], [origins[0], *origins[2:]]
        with clients(PORT) as load:
            expect_only(load, origins, "at first")
            set_health(pop, entry(dead), dead, False)
            expect_only(load, others, "after the failure")
            before = dead.requests
            self.assertEqual(load.sample(300), {origin.address for origin in others})
            self.assertEqual(dead.requests, before)
            self.assertEqual(pop.table.verdict("shop"), UP)
            set_health(pop, entry(dead), dead, True)
            expect_only(load, origins, "after the recovery")
            pop.command("origin", "drain", entry(origins[0]), "--yes")
            pop.table.wait_for(entry(origins[0]), DRAINING)
            expect_only(load, origins[1:], "while one address drains")
        self.assertEqual(load.failures, [])

    def test_nginx_resolves_the_name(self) -> None:
        # nginx resolves an upstream's servers with libc. The mount is private to the sandbox.
        resolv_conf = self.pop.home / "resolv.conf"
        resolv_conf.write_text(f"nameserver {NAME_SERVER[0]}\n")
        subprocess.run(["mount", "--bind", resolv_conf, "/etc/resolv.conf"], check=True)
        self.addCleanup(subprocess.run, ["umount", "/etc/resolv.conf"], check=True)
        http = f"""
            upstream shop {{ watchfire; server {NAME}; }}
            server {{ listen 127.0.0.1:{PORT}; location / {{ proxy_pass http://shop; }} }}"""
        with nginx_proxy.configure(self.pop.home, self.pop.table_path, http).run():
            self.assert_avoids_only_the_dead_address()

    def test_haproxy_resolves_the_name(self) -> None:
        proxies = (
            f"backend shop\n    server-template s 6 {NAME} resolvers dns init-addr none\n"
            f"resolvers dns\n    nameserver one {NAME_SERVER[0]}:{NAME_SERVER[1]}\n"
        )
        pop = self.pop
        with haproxy_proxy.configure(pop.home, proxies).run() as instance, haproxy_proxy.sync(pop):

            def wait_for_servers(count: int) -> None:
                def resolved() -> int:
                    return sum(server.admin == 0 for server in instance.servers().values())

                wait_until(f"{count} resolved servers", lambda: resolved() == count)

            wait_for_servers(4)
            self.assert_avoids_only_the_dead_address()

            late = self.start_origin(5)
            late.status = 503
            self.origins.append(late)
            wait_for_servers(5)
            pop.table.wait_for(entry(late), DOWN)
            with clients(PORT) as load:
                expect_only(load, self.origins[1:4], "after a dead address was added")
                set_health(pop, entry(late), late, True)
                expect_only(load, self.origins[1:], "after the new address recovered")
            self.assertEqual(load.failures, [])
