"""Tests upstreams with a `zone`, whose peers several workers of nginx mark at the same time."""

import collections
import contextlib
import http.client
import json
import mmap
import os
import re
import signal
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from proxies.fixtures.nginx_proxy import servers
from proxies.fixtures.sandbox import TIMEOUT_S, wait_until
from proxies.tests import nginx_case

# TIMER_PERIOD_MS in ngx_watchfire_worker.c
TIMER_PERIOD_S = 1
WORKER_PORT = 8002
WORKER_SERVER = f"""server {{
    listen 127.0.0.1:{WORKER_PORT} reuseport;
    location = /pid {{ return 200 $pid; }}
    location / {{ proxy_pass http://shop; }}
}}"""


class Worker:
    """A connection that stays open, so that one worker handles all of its requests."""

    def __init__(self):
        self.connection = http.client.HTTPConnection("127.0.0.1", WORKER_PORT, TIMEOUT_S)
        self.pid = int(self.get("/pid")[1])

    def close(self):
        self.connection.close()

    def get(self, path):
        self.connection.request("GET", path)
        response = self.connection.getresponse()
        return response.status, response.read().decode()

    @contextlib.contextmanager
    def paused(self):
        os.kill(self.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.pid, signal.SIGCONT)


class Zone(nginx_case.PopTest):
    def connect_to_both_workers(self):
        workers = {}

        def has_both():
            worker = self.enterContext(contextlib.closing(Worker()))
            workers[worker.pid] = worker
            return len(workers) == 2

        wait_until("a connection to each worker", has_both)
        return workers.values()

    def test_a_worker_that_finds_the_table_stale_later_does_not_exclude_a_server_again(self):
        (down,) = self.start_pop(1)
        self.set_health(False, 0)
        body = f"{servers([down])} server 127.0.0.1:1 fail_timeout=1h;"
        self.start_nginx(f"upstream shop {{ watchfire; zone z 256k; {body} }} {WORKER_SERVER}")
        early, late = self.connect_to_both_workers()
        with late.paused():
            self.pop.kill()
            wait_until("a stale table", lambda: not self.pop.table.is_fresh())
            time.sleep(2 * nginx_case.POLL_S)
            self.assertEqual(early.get("/"), (200, down.address))
        # The other worker's timer evaluates the upstream, although it receives no request for it.
        time.sleep(TIMER_PERIOD_S)
        late.get("/pid")
        self.assertEqual(early.get("/"), (200, down.address))

    def test_concurrent_requests_reach_a_server_that_is_tried_last_and_not_the_backup(self):
        degraded, backup = self.start_pop(2, keys='degraded_status = "429"')
        # These servers make each evaluation long enough for the workers to overlap.
        idle = "".join(f"server 127.0.2.1:{port} down;" for port in range(1, 200))
        self.start_nginx(
            f"""upstream shop {{
                watchfire; zone z 1m; server 127.0.0.1:1 fail_timeout=1h;
                {servers([degraded])} {servers([backup], "backup")} {idle}
            }} {WORKER_SERVER}""",
            main="worker_processes 4;",
        )
        degraded.status = 429
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()

        def send(_):
            with contextlib.closing(Worker()) as worker:
                return collections.Counter(worker.get("/") for _ in range(100))

        with ThreadPoolExecutor(32) as pool:
            answers = sum(pool.map(send, range(32)), collections.Counter())
        self.assertEqual(answers, {(200, degraded.address): 3200})

    def test_the_lock_of_a_killed_worker_is_taken_over(self):
        healthy, failing = self.start_pop(2)
        self.start_nginx(f"upstream shop {{ watchfire; zone z 256k; {servers([healthy, failing])} }} {WORKER_SERVER}")
        victim, survivor = self.connect_to_both_workers()
        # The marks begin with the lock. nginx's only other shared page begins with its unused accept mutex.
        ranges = re.findall(r"^(\w+)-(\w+) rw-s .*/dev/zero", Path(f"/proc/{victim.pid}/maps").read_text(), re.MULTILINE)
        pages = [int(start, 16) for start, end in ranges if int(end, 16) - int(start, 16) == mmap.PAGESIZE]
        self.assertEqual(len(pages), 2)
        with open(f"/proc/{victim.pid}/mem", "r+b", buffering=0) as memory:
            for page in pages:
                os.pwrite(memory.fileno(), struct.pack("Q", victim.pid), page)
        os.kill(victim.pid, signal.SIGKILL)
        self.set_health(False, 1)
        self.assertEqual({survivor.get("/") for _ in range(4)}, {(200, healthy.address)})
