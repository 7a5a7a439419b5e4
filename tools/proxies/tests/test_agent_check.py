"""Tests the agent's agent-check listener with a real HAProxy."""

import contextlib
import http.client
import json
import socket
import unittest
from collections.abc import Mapping

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures.pop import DOWN, DRAINING, UNKNOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import TIMEOUT_S, wait_until
from proxies.fixtures.traffic import Origin

LISTENER = '[agent_check]\nlisten = "127.0.0.1:5777"\n'
REFUSED = "127.0.1.9:9"
# The address policy denies probes to this address, so its verdict is Unknown.
DENIED = "10.0.0.1:80"


def request(port: int, line: str) -> str:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
        client.sendall(f"{line}\n".encode())
        return client.makefile().read()


def reply(name: str) -> str:
    """Returns the agent's reply without its comment."""
    return request(5777, name).partition("#")[0].strip()


def states(proxy: Haproxy) -> dict[str, tuple[bool, int]]:
    """Returns whether each server is up in HAProxy, and its weight."""
    return {row["svname"]: (not row["status"].startswith("DOWN"), int(row["weight"])) for row in proxy.read_stats()}


def expect(proxy: Haproxy, /, **expected: tuple[bool, int]) -> None:
    wait_until(f"{expected} in HAProxy", lambda: expected.items() <= states(proxy).items())


def wait_for_record(pop: Pop, suffix: str, name: str) -> None:
    """Waits for `name` in a state file, which the agent writes in the background after its reply."""
    file = pop.home / f"state/edge-0.{suffix}"
    wait_until(f"{name} in {file}", lambda: file.exists() and name in file.read_text().splitlines())


def haproxy(pop: Pop, servers: Mapping[str, str]) -> contextlib.AbstractContextManager[Haproxy]:
    """Runs HAProxy with sticky sessions. Each server has the name of its origin."""
    lines = (f' server {it} {to} cookie {it} agent-send "{it}\\n"\n' for it, to in servers.items())
    (pop.home / "haproxy.cfg").write_text(
        f"global\n maxconn 100\n stats socket {pop.home}/admin.sock\n"
        "listen web\n mode http\n bind 127.0.0.1:8000\n cookie S insert indirect\n"
        " timeout connect 5s\n timeout client 5s\n timeout server 5s\n option redispatch 1\n"
        " default-server agent-check agent-addr 127.0.0.1 agent-port 5777 agent-inter 100ms\n"
        + "".join(lines)
    )
    return Haproxy(pop.home).run()


def sticky_request(server: str) -> str:
    """Returns the address of the origin that serves a session of `server`."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 8000)) as client:
        client.request("GET", "/", headers={"Cookie": f"S={server}"})
        return client.getresponse().read().decode()


class AgentCheck(unittest.TestCase):
    def test_a_drain_does_not_hide_that_the_origin_is_down(self) -> None:
        a = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        b = self.enterContext(contextlib.closing(Origin("127.0.1.2")))
        servers = {"a": a.address, "b": b.address}
        # Several probes are needed for a verdict, so a restarted agent has none at first.
        definitions = origins_file(servers, "fall = 5")
        with Pop.run(definitions, agents=1, config=LISTENER) as pop, haproxy(pop, servers) as proxy:
            a.status = 503
            expect(proxy, a=(False, 1))
            pop.command("origin", "drain", "a", "--yes")
            expect(proxy, a=(False, 0))
            self.assertEqual(sticky_request("a"), b.address)
            self.assertEqual(pop.table.verdict("a"), DRAINING)

            a.status = 200
            expect(proxy, a=(True, 0))
            self.assertEqual(sticky_request("a"), a.address)
            a.status = 503
            expect(proxy, a=(False, 0))

            pop.kill()
            pop.start()
            replies = set()

            def is_measured() -> bool:
                replies.add(reply("a"))
                why = json.loads(pop.command("why", "a", "--json", check=False).stdout)
                return len(why["probes"]) >= 5 and why["verdict"] == "down"

            wait_until("a new verdict", is_measured)
            self.assertEqual(replies - {""}, {"down 0%"})
            pop.command("origin", "auto", "a")
            expect(proxy, a=(False, 1))
            a.status = 200
            expect(proxy, a=(True, 1))

    def test_states_are_reverted_when_they_no_longer_apply(self) -> None:
        unknown = {"ended_down": DENIED, "ended_drain": DENIED, "untouched": DENIED}
        servers = {**unknown, "removed": REFUSED, "crashed": REFUSED, "drained": REFUSED}
        remaining = {**unknown, "crashed": REFUSED, "drained": REFUSED}
        with Pop.run(origins_file(servers), agents=1, config=LISTENER) as pop, haproxy(pop, servers) as proxy:
            pop.command("origin", "down", "ended_down", "--yes")
            pop.command("origin", "drain", "ended_drain", "drained", "--yes")
            expect(proxy, ended_down=(False, 1), ended_drain=(True, 0), drained=(False, 0))
            expect(proxy, removed=(False, 1), crashed=(False, 1))

            pop.command("origin", "auto", "ended_down", "ended_drain", "--yes")
            pop.write_origins(origins_file(remaining))
            pop.table.wait_for("ended_down", UNKNOWN)
            expect(proxy, ended_down=(True, 1), ended_drain=(True, 1), removed=(True, 1))

            # Only the state directory remains.
            wait_for_record(pop, "downs", "crashed")
            wait_for_record(pop, "drains", "drained")
            pop.kill()
            pop.table_path.unlink()
            pop.write_origins(origins_file(unknown))
            pop.start()
            expect(proxy, **dict.fromkeys(servers, (True, 1)))
            self.assertEqual([reply("untouched"), reply("typo")], ["", ""])

    def test_a_down_that_only_the_previous_table_records_is_reverted(self) -> None:
        """An agent whose disk is full cannot persist the origins that it reports as down."""
        servers = {"kept": DENIED, "removed": REFUSED}
        with Pop.run(origins_file(servers), agents=1, config=LISTENER) as pop, haproxy(pop, servers) as proxy:
            expect(proxy, removed=(False, 1))
            wait_for_record(pop, "downs", "removed")
            pop.kill()
            (pop.home / "state/edge-0.downs").unlink()
            pop.write_origins(origins_file({"kept": DENIED}))
            pop.start()
            expect(proxy, removed=(True, 1))

    def test_every_client_receives_the_revert(self) -> None:
        """One backend sees the origin recover, and a slower one only polls after its removal."""
        origin = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        origin.status = 503
        definitions = origins_file({"a": origin.address, "kept": DENIED})
        with Pop.run(definitions, agents=1, config=LISTENER) as pop:
            pop.table.wait_for("a", DOWN)
            self.assertEqual(reply("a"), "down")
            origin.status = 200
            pop.table.wait_for("a", UP)
            self.assertEqual(reply("a"), "up")
            pop.write_origins(origins_file({"kept": DENIED}))
            wait_until("the removal", lambda: "not in the table" in request(5777, "a"))
            self.assertEqual([reply("a"), reply("a")], ["up", "up"])
