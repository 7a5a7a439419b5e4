"""The behaviour that every proxy integration must show, under client traffic."""

import abc
import contextlib
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from pop import DOWN, DRAINING, UP, Pop, Table, origins_file
from sandbox import wait_until
from traffic import Clients, Origin, addresses, clients

PORT = 8000


class Proxy(abc.ABC):
    """A real proxy that balances HTTP requests on PORT over one pool, named "shop"."""

    # The longest allowed p99 from a change of the table to the last request to a dead origin.
    bound_ms: float
    # Whether a request may reach a dead origin directly after a reload.
    forgets_on_reload = False

    @abc.abstractmethod
    def origin_name(self, index: int, origin: Origin) -> str:
        """Returns the name under which the integration looks up this server."""

    @abc.abstractmethod
    def run(self, pop: Pop, origins: Sequence[Origin]) -> contextlib.AbstractContextManager[object]:
        """Runs the proxy and its integration on `pop.table_path`, and waits until it listens."""

    @abc.abstractmethod
    def reload(self) -> None:
        """Reloads the proxy's configuration, and waits until the new one is active."""


@contextlib.contextmanager
def shop(proxy: Proxy, count: int = 3) -> Iterator[tuple[Pop, dict[str, Origin]]]:
    """Runs `count` origins and a POP in which they are Up. It does not start the proxy."""
    with contextlib.ExitStack() as stack:
        origins = {}
        for index in range(count):
            origin = stack.enter_context(contextlib.closing(Origin(f"127.0.1.{index + 1}")))
            origins[proxy.origin_name(index, origin)] = origin
        definitions = origins_file({name: it.address for name, it in origins.items()})
        pop = stack.enter_context(Pop.run(definitions))
        for name in origins:
            pop.table.wait_for(name, UP)
        yield pop, origins


def expect_only(load: Clients, origins: Sequence[Origin], when: str) -> None:
    """Waits until exactly `origins` receive requests."""
    wait_until(f"requests to {addresses(origins)} {when}", lambda: load.sample() == addresses(origins))


def set_health(pop: Pop, name: str, origin: Origin, healthy: bool) -> None:
    origin.status = 200 if healthy else 503
    pop.table.wait_for(name, UP if healthy else DOWN)


def follows_verdicts(proxy: Proxy) -> None:
    """Down, Up and overrides reach the proxy, and a pool whose origins are all Down still serves."""
    with shop(proxy) as (pop, named):
        names, origins = list(named), list(named.values())
        with proxy.run(pop, origins), clients(PORT) as load:
            expect_only(load, origins, "at first")
            set_health(pop, names[0], origins[0], False)
            expect_only(load, origins[1:], "after a failure")
            set_health(pop, names[0], origins[0], True)
            expect_only(load, origins, "after the recovery")
            pop.command("origin", "drain", names[2], "--yes")
            pop.table.wait_for(names[2], DRAINING)
            expect_only(load, origins[:2], "during a drain")
            set_health(pop, names[0], origins[0], False)
            expect_only(load, origins[1:2], "with one origin left")
            set_health(pop, names[1], origins[1], False)
            expect_only(load, origins[:2], "in panic mode")
        assert not load.failures, load.failures[:5]


def survives_disruptions(proxy: Proxy) -> int:
    """No disruption loses a request or revives a dead origin. Returns the number of requests."""
    with shop(proxy) as (pop, named):
        names, origins = list(named), list(named.values())
        definitions = (pop.home / "origins.toml").read_text().partition("[[origin]]")
        set_health(pop, names[0], origins[0], False)
        with proxy.run(pop, origins), clients(PORT) as load:

            def fail_over(to: int, when: str) -> None:
                """Makes origin `to` the dead one, which shows that the proxy follows the table."""
                set_health(pop, names[1 - to], origins[1 - to], True)
                set_health(pop, names[to], origins[to], False)
                expect_only(load, [origins[1 - to], origins[2]], when)

            expect_only(load, origins[1:], "at first")
            before = origins[0].requests
            pop.kill()
            wait_until("a stale table", lambda: not pop.table.is_fresh())
            expect_only(load, origins[1:], "without the agent")
            pop.start()
            pop.table_path.unlink()
            wait_until("a new table", pop.table_path.exists)
            expect_only(load, origins[1:], "after the table was deleted")
            assert origins[0].requests == before, "the dead origin received requests"
            fail_over(1, "from the new table")

            size = pop.table_path.stat().st_size
            more = origins_file({f"more-{n}": origins[2].address for n in range(1000)})
            pop.write_origins("".join(definitions[1:]) + more)
            wait_until("a larger table", lambda: pop.table_path.stat().st_size > size)
            fail_over(0, "from the larger table")

            before = origins[0].requests
            for _ in range(20):
                proxy.reload()
                load.sample(10)
            expect_only(load, origins[1:], "after the reloads")
            assert proxy.forgets_on_reload or origins[0].requests == before, "revived by a reload"
            fail_over(1, "after the reloads")
        assert not load.failures, load.failures[:5]
        return load.sent


def appears_in_doctor(proxy: Proxy, name: str) -> None:
    """`watchfire doctor` shows how many servers the idle integration `name` matches."""
    with shop(proxy) as (pop, named):

        def shows(weight: str, start: str, end: str = "") -> bool:
            report = json.loads(pop.command("doctor", "--json", check=False).stdout)
            texts = [it["found"] for it in report["findings"] if it["what"] == "proxy" and it["weight"] == weight]
            return any(text.startswith(start) and text.endswith(end) for text in texts)

        assert shows("advice", "no proxy module")
        with proxy.run(pop, list(named.values())):
            wait_until("3 matches", lambda: shows("ok", name, "matches 3 of 3 servers"), 0.2)
            pop.write_origins(origins_file({key: it.address for key, it in list(named.items())[1:]}))
            pop.command("reload", "--allow-removals")
            wait_until("2 matches", lambda: shows("advice", name, "matches 2 of 3 servers"), 0.2)


def starts_without_a_table(proxy: Proxy) -> None:
    """The proxy uses every origin until the table appears."""
    with shop(proxy) as (pop, named):
        names, origins = list(named), list(named.values())
        pop.kill()
        pop.table_path.unlink()
        origins[0].status = 503
        with proxy.run(pop, origins), clients(PORT) as load:
            expect_only(load, origins, "without a table")
            pop.start()
            pop.table.wait_for(names[0], DOWN)
            expect_only(load, origins[1:], "once the table exists")
        assert not load.failures, load.failures[:5]


def stale_down_yields(proxy: Proxy) -> None:
    """Without an agent, an origin that has recovered serves once the other origin fails."""
    with shop(proxy, 2) as (pop, named):
        (name, first), (_, second) = named.items()
        set_health(pop, name, first, False)
        with proxy.run(pop, [first, second]), clients(PORT) as load:
            expect_only(load, [second], "at first")
            pop.kill()
            wait_until("a stale table", lambda: not pop.table.is_fresh())
            first.status = 200
            second.status = second.client_status = 503
            expect_only(load, [first], "after the other origin has failed")


def uses_degraded_origins(proxy: Proxy) -> None:
    """A proxy without panic mode uses a degraded origin when the other origin is Down."""
    with shop(proxy, 2) as (pop, named):
        (_, first), (name, second) = named.items()
        targets = {name: origin.address for name, origin in named.items()}
        pop.write_origins(origins_file(targets, 'degraded_status = "429"'))
        pop.command("reload")
        first.status = 429
        wait_until("a degraded origin", lambda: "degraded" in pop.command("table", "dump").stdout)
        set_health(pop, name, second, False)
        with proxy.run(pop, [first, second]), clients(PORT) as load:
            expect_only(load, [first], "with one degraded origin")


def failover_ms(proxy: Proxy, trials: int) -> list[float]:
    """Returns each trial's time from the table's change to the last request to the dead origin."""
    times = []
    with shop(proxy) as (pop, named):
        name, origin = next(iter(named.items()))
        origins = list(named.values())
        # A process of its own, so that this interpreter's lock does not delay the timestamps.
        command = [sys.executable, "-B", __file__, str(pop.table_path), name]
        with (
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as watcher,
            proxy.run(pop, origins),
            clients(PORT, rate=1000, keep_alive=True) as load,
        ):
            assert watcher.stdin and watcher.stdout
            for trial in range(trials):
                print(f"\rtrial {trial + 1} of {trials}", end="", file=sys.stderr, flush=True)
                set_health(pop, name, origin, True)
                expect_only(load, origins, "before the failure")
                os.write(watcher.stdin.fileno(), b"\n")
                watcher.stdout.readline()
                origin.status = 503
                changed_ns = int(watcher.stdout.readline())
                # Leaves enough time to observe a result that is twice the bound.
                time.sleep(2 * proxy.bound_ms / 1000)
                expect_only(load, origins[1:], "after the failure")
                times.append(max(0, origin.last_request_ns - changed_ns) / 1e6)
            print(file=sys.stderr)
        assert not load.failures, load.failures[:5]
    return times


def percentile(values: Sequence[float], percent: float) -> float:
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def watch_for_down(path: Path, name: str) -> None:
    """For each line of input, prints the last time at which `name` was not yet Down."""
    table = Table(path)
    for _ in sys.stdin:
        seen_ns = time.monotonic_ns()
        print("watching", flush=True)
        while (now_ns := time.monotonic_ns()) and table.verdict(name) != DOWN:
            seen_ns = now_ns
            time.sleep(0.0003)
        print(seen_ns, flush=True)


if __name__ == "__main__":
    watch_for_down(Path(sys.argv[1]), sys.argv[2])
