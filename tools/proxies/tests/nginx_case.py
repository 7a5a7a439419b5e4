"""The configuration and the base class that the tests of the nginx modules share."""

import contextlib
import socket
import struct
import threading
import time
import unittest

from proxies.fixtures import contract
from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import configure
from proxies.fixtures.pop import UP, Pop, origins_file
from proxies.fixtures.sandbox import (
    wait_until,
)
from proxies.fixtures.traffic import Origin

# NGX_WATCHFIRE_POLL_MS
POLL_S = 0.005

HTTP_METHODS = ["", "least_conn;", "hash $uri;", "hash $uri consistent;", "ip_hash;"]
STREAM_METHODS = ["", "least_conn;", "hash $remote_addr;", "hash $remote_addr consistent;"]
RANDOM_METHODS = ["random;", "random two least_conn;"]

# A request to /NAME/... goes to the upstream NAME. X-Tried lists every server that nginx tried.
FRONTEND = f"""server {{
    listen 127.0.0.1:{PORT} reuseport;
    proxy_http_version 1.1;
    proxy_set_header Connection "";
    add_header X-Tried $upstream_addr always;
    location ~ ^/(\\w+)/ {{ proxy_pass http://$1; }}
}}"""


class PopTest(unittest.TestCase):
    """A test with one agent, whose origins are named after their addresses by default."""

    def start_pop(self, count=3, names=None, keys="", config=""):
        self.origins = [
            self.enterContext(contextlib.closing(Origin(f"127.0.1.{n + 1}"))) for n in range(count)
        ]
        self.names = names or [origin.address for origin in self.origins]
        named = {name: it.address for name, it in zip(self.names, self.origins, strict=False)}
        self.pop = self.enterContext(Pop.run(origins_file(named, keys), agents=1, config=config))
        for name in self.names:
            self.pop.table.wait_for(name, UP)
        return self.origins

    def start_nginx(self, http, stream="", wrapper=(), **options):
        server = configure(self.pop.home, self.pop.table_path, http + FRONTEND, stream, **options)
        server.wrapper = wrapper
        self.server = self.enterContext(server.run())
        return server

    def set_health(self, healthy, *indexes):
        for index in indexes:
            contract.set_health(self.pop, self.names[index], self.origins[index], healthy)
        self.settle()

    def settle(self):
        """Waits until the agent has finished its write, and every worker's last poll has expired."""
        self.pop.command("status")
        time.sleep(2 * POLL_S)

    def wait_for_log(self, text, count=1):
        wait_until(f"the log line {text}", lambda: self.server.log().count(text) >= count)


@contextlib.contextmanager
def dns_server(hosts):
    """Answers A queries with the current `hosts`, and SRV queries with one target on port 8080."""

    def serve():
        while (request := server.recvfrom(512))[0]:
            query, client = request
            is_srv = query[-4:-2] == b"\0\x21"
            target = struct.pack("!HHH", 0, 1, 8080) + b"\6target\4test\0"
            records = [target] if is_srv else [socket.inet_aton(host) for host in hosts]
            flags = 0x8180 if records else 0x8183
            response = query[:2] + struct.pack("!5H", flags, 1, len(records), 0, 0) + query[12:]
            for data in records:
                response += b"\xc0\x0c" + query[-4:] + struct.pack("!IH", 1, len(data)) + data
            server.sendto(response, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 5353))
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            server.sendto(b"", server.getsockname())
            thread.join()
