"""Serves HTTPS at 10.99.0.2:443 behind a long round trip. Needs a network namespace of its own.

Usage: origin.py ROUND_TRIP_MS, in a directory with the files `cert` and `key`.

The kernel has no netem everywhere, so a tun device delays each packet and returns it with its
addresses exchanged. That leaves the checksums valid, and 10.99.0.2 becomes this host.
"""

import asyncio
import fcntl
import os
import ssl
import struct
import subprocess
import sys

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 0x0001, 0x1000


def open_device():
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN | IFF_NO_PI))
    for command in ("link set lo up", "address add 10.99.0.1/24 dev far", "link set far up"):
        subprocess.run(["ip", *command.split()], check=True)
    return device


def reflect(device, delay):
    packet = bytearray(os.read(device, 65536))
    if packet[0] >> 4 == 4:
        packet[12:16], packet[16:20] = packet[16:20], packet[12:16]
        asyncio.get_running_loop().call_later(delay, os.write, device, packet)


class Responder(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


async def main():
    loop, device = asyncio.get_running_loop(), open_device()
    loop.add_reader(device, reflect, device, int(sys.argv[1]) / 2000)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert", "key")
    server = await loop.create_server(Responder, "10.99.0.1", 443, ssl=tls)
    print("ready", flush=True)
    await server.serve_forever()


asyncio.run(main())
