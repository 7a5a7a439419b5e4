"""Origins that are asked by datagrams, beside what the RFCs say of such an answer, and
what dig and ping make of it."""

import json
import re
import socket
import subprocess
import threading

ADDR = "127.77.90.1"
SHOP = b"\x04shop\x07example\0"
ASKED = b"\xc0\x0c"
HERE = bytes([192, 0, 2, 7])


def record(owner, kind, data):
    return owner + kind.to_bytes(2, "big") + b"\0\1\0\0\0\x3c" + len(data).to_bytes(2, "big") + data


def dns(flags=0x8180, records=(), count=None, name=SHOP, kind=1, ident=0, question=True):
    """An answer to a question of which only the id is taken over."""

    def answer(asked):
        number = int.from_bytes(asked[:2], "big") ^ ident
        told = len(records) if count is None else count
        head = [number, flags, int(question), told, 0, 0]
        asks = name + kind.to_bytes(2, "big") + b"\0\1" if question else b""
        return [b"".join(part.to_bytes(2, "big") for part in head) + asks + b"".join(records)]

    return answer


A = record(ASKED, 1, HERE)


def needs_room(asked):
    """Cuts its answer for whoever names no room for it (an OPT record, RFC 6891)."""
    has_room = asked[11] == 1
    return (dns(records=[A]) if has_room else dns(flags=0x8380))(asked)


WANTS = ["--key", "expect_answer=192.0.2.7"]
MATCH = "RFC 5452, 9.1 (a response must match the query's address, port, ID and question)"

# name: (whether the RFC lets it count, which one, what is sent back, more of the check)
DNS = {
    "expected A record": (True, "RFC 1035, 4.1", dns(records=[A]), WANTS),
    "no data": (True, "RFC 2308, 2.2 (the name exists)", dns(), []),
    "another address than expected": (False, "RFC 1035, 4.1", dns(records=[record(ASKED, 1, b"\1\1\1\1")]), WANTS),
    "NXDOMAIN": (False, "RFC 1035, 4.1.1", dns(flags=0x8183), []),
    "SERVFAIL": (False, "RFC 1035, 4.1.1", dns(flags=0x8182), []),
    "REFUSED without the question": (False, "RFC 1035, 4.1.1", dns(flags=0x8185, question=False), []),
    "name in upper case": (True, "RFC 4343, 3 (DNS names are case-insensitive)", dns(name=SHOP.upper()), []),
    "wrong query ID": (False, MATCH, dns(ident=1), []),
    "wrong name in the question": (False, MATCH, dns(name=b"\x04evil\x07example\0"), []),
    "wrong type in the question": (False, MATCH, dns(kind=28), []),
    "query echoed back": (False, "RFC 1035, 4.1.1 (a response must have the QR bit set)", lambda asked: [asked], []),
    "record for another name": (
        False,
        "RFC 5452, 6 (records for unrelated names are ignored)",
        dns(records=[record(b"\x04evil\0", 1, HERE)]),
        WANTS,
    ),
    "CNAME to the expected record": (
        True,
        "RFC 1034, 3.6.2",
        dns(records=[record(ASKED, 5, b"\1a\0"), record(b"\1a\0", 1, HERE)]),
        WANTS,
    ),
    "CNAME loop": (
        False,
        "RFC 1034, 3.6.2 (a CNAME loop is an error)",
        dns(records=[record(ASKED, 5, b"\1a\0"), record(b"\1a\0", 5, ASKED)]),
        WANTS,
    ),
    "compression pointer loop": (False, "RFC 1035, 4.1.4 (a compression pointer must refer to an earlier name)", dns(records=[b"\xc0\x1e" + A[2:]]), []),
    "fewer records than ANCOUNT": (False, "RFC 1035, 4.1.1", dns(records=[A], count=2), []),
    "truncated, with the TC bit": (True, "RFC 2181, 9 (a truncated response shows that the server is running)", dns(flags=0x8380, records=[A[:-2]]), []),
    "truncated unless the query uses EDNS": (True, "RFC 6891, 6.2.3 (the client advertises its UDP payload size)", needs_room, WANTS),
    "truncated, without the TC bit": (False, "RFC 1035, 4.1.3", dns(records=[A[:-2]]), []),
    "garbage, then a valid response": (True, MATCH, lambda asked: [b"hello", *dns(records=[A])(asked)], WANTS),
}


def quic(versions, ids=lambda ours, theirs: (ours, theirs), version=0):
    """A version negotiation with these versions and connection ids."""

    def answer(asked):
        length = asked[5]
        theirs, rest = asked[6 : 6 + length], asked[6 + length :]
        ours = rest[1 : 1 + rest[0]]
        packet = b"\x80" + version.to_bytes(4, "big")
        for ident in ids(ours, theirs):
            packet += bytes([len(ident)]) + ident
        return [packet + versions]

    return answer


V1, GREASE = b"\0\0\0\1", b"\x3a\x0a\xfa\x1a"
NEGOTIATION = "RFC 9000, 17.2.1"
QUIC = {
    "version 1": (True, NEGOTIATION, quic(V1), []),
    "a reserved version, and 1": (True, "RFC 9000, 6.3", quic(GREASE + V1), []),
    "only reserved versions": (False, "RFC 9000, 15 (reserved versions cannot be used for a connection)", quic(GREASE), []),
    "no version": (False, NEGOTIATION, quic(b""), []),
    "truncated version list": (False, NEGOTIATION, quic(V1 + b"\0\0"), []),
    "connection IDs not swapped": (False, NEGOTIATION, quic(V1, lambda ours, theirs: (theirs, ours)), []),
    "wrong connection IDs": (False, NEGOTIATION, quic(V1, lambda ours, _: (ours, b"somebody")), []),
    "a packet of version 1": (False, "RFC 9000, 6.1 (the reply must be a Version Negotiation packet)", quic(V1, version=1), []),
    "HTTP": (False, NEGOTIATION, lambda _: [b"HTTP/1.1 400 Bad Request\r\n\r\n"], []),
}

PING = ["--key", 'steps=[{ send = "PING" }, { expect = "PONG" }]']
WELL = ["--key", "silence=pass"]
NO_WORD = "RFC 768 (UDP requires no reply, so the check's `silence` key decides)"
UDP = {
    "expected reply": (True, "RFC 768", lambda _: [b"+PONG"], PING),
    "unexpected reply": (False, "RFC 768", lambda _: [b"-ERR"], PING),
    "unexpected reply, with silence = pass": (False, "RFC 768", lambda _: [b"-ERR"], PING + WELL),
    "no reply": (False, NO_WORD, lambda _: [], PING),
    "no reply, with silence = pass": (True, NO_WORD, lambda _: [], PING + WELL),
}

# Of every kind: what happens to an answer on its way.
LOST, ELSEWHERE, CLOSED, REJECTED = "the first datagram is lost", "reply from another port", "closed port", "host unreachable"
ON_THE_WAY = {
    LOST: (True, "RFC 8085, 3.3 (applications must tolerate lost datagrams)"),
    ELSEWHERE: (False, "RFC 5452, 9.1 and RFC 9000, 9 (the reply must come from the queried address and port)"),
    CLOSED: (False, "RFC 1122, 4.1.3.3 (UDP reports ICMP errors to the application)"),
    REJECTED: (False, "RFC 1122, 4.1.3.3 (UDP reports ICMP errors to the application)"),
}


def serve(port, answer, how=None):
    listener = socket.socket(type=socket.SOCK_DGRAM)
    listener.bind((ADDR, port))
    other = socket.socket(type=socket.SOCK_DGRAM)
    other.bind((ADDR, 0))

    def loop():
        heard = {}
        while True:
            asked, peer = listener.recvfrom(4096)
            heard[peer] = heard.get(peer, 0) + 1
            if how == LOST and heard[peer] == 1:
                continue
            for datagram in answer(asked):
                (other if how == ELSEWHERE else listener).sendto(datagram, peer)

    threading.Thread(target=loop, daemon=True).start()


def ask_dig(port):
    line = f"dig +tries=1 +time=2 +noedns +ignore -p {port} @{ADDR} shop.example A"
    said = subprocess.run(line.split(), capture_output=True, text=True).stdout
    status = re.search(r"status: (\w+)", said)
    return f"`{status[1]}`" if status else "no answer"


def ask_ping(addr):
    said = subprocess.run(["ping", "-n", "-c1", "-W1", addr], capture_output=True, text=True).stdout
    return "answer" if " 0% packet loss" in said else "no answer"


def ask(program, backend, target, more):
    line = [program, "check", target, "--json", "--timeout", "600ms", "--backend", backend, *more]
    said = json.loads(subprocess.run(line, capture_output=True, text=True).stdout)
    return said["outcome"] == "pass", said["reason"]


def cases():
    """Kind, name, target, more of the check, whether the RFC lets it count, which, and
    whom else to ask."""
    port, rules = 9600, []
    for kind, origins, good in (
        ("udp", UDP, UDP["expected reply"]),
        ("dns", DNS, DNS["expected A record"]),
        ("quic", QUIC, QUIC["version 1"]),
    ):
        path = "/shop.example" if kind == "dns" else ""
        on_the_way = {name: (*said, good[2], good[3]) for name, said in ON_THE_WAY.items()}
        for name, (up, rfc, answer, more) in {**origins, **on_the_way}.items():
            if name != CLOSED:
                serve(port, answer, name)
            if name == REJECTED:
                rules.append(f"udp dport {port} reject with icmp type host-unreachable")
            judge = (ask_dig, port) if kind == "dns" else None
            yield kind, name, f"{kind}://{ADDR}:{port}{path}", more, up, rfc, judge
            port += 1
    echo = "RFC 1122, 3.2.2.6 (every host must answer ICMP echo requests)"
    for name, addr, rule in (
        ("reachable host", "127.77.90.3", None),
        ("dropped by a firewall", "127.77.90.4", "drop"),
        (REJECTED, "127.77.90.5", "reject with icmp type host-unreachable"),
    ):
        if rule:
            rules.append(f"ip daddr {addr} icmp type echo-request {rule}")
        yield "icmp", name, f"icmp://{addr}", [], rule is None, echo, (ask_ping, addr)
    chain = "chain c { type filter hook input priority 0; " + "; ".join(rules) + "; };"
    subprocess.run(["nft", "-f", "-"], input=f"table ip datagrams {{ {chain} }}", text=True, check=True)


def table(program):
    """Returns one row per origin for the page, and the unexplained results."""
    subprocess.run(["sysctl", "-qw", "net.ipv4.ping_group_range=0 0"], check=True)
    rows, wrong = [], []
    for kind, name, target, more, up, rfc, judge in list(cases()):
        ours, epoll = (ask(program, backend, target, more) for backend in ("io_uring", "epoll"))
        if ours != epoll:
            wrong.append(f"{kind}, {name}: {ours} on io_uring, {epoll} on epoll")
        if ours[0] != up:
            wrong.append(f"{kind}, {name}: {ours}, and {rfc} says otherwise")
        peers = {"dig" if kind == "dns" else "ping": judge[0](judge[1]) in ("`NOERROR`", "answer")} if judge else {}
        rows.append(("ICMP echo" if kind == "icmp" else kind.upper(), name, ours, peers, rfc))
    return rows, wrong
