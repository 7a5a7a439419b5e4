"""Exit statuses, JSON output, events, metrics and reason codes, from a POP of two agents."""

import json
import struct
import urllib.error
import urllib.request
from pathlib import Path

import admin_api
import metrics
from sandbox import HOME, Handler, Program, wait_until, write
from surface import Surface, add, add_fields

AGENT = """
node = { name = "edge-1", pop = "ams1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946", key_file = "pop.key" }
probe = { allow = ["127.0.0.0/8"], join_patience = "100ms" }
resolver = { nameservers = ["127.0.0.1:5353"] }
table = { path = "table", capacity = 256 }
admin = { socket = "admin.sock", listen = "127.0.0.1:9947", token_file = "api.token" }
metrics = { listen = "127.0.0.1:9946" }
reports = { socket = "reports.sock" }
events = { file = "events.jsonl", webhook = { url = "http://127.0.0.1:8080/events" } }
defaults = { interval = "2s", timeout = "2s", rise = 1, fall = 1 }
[origins]
files = ["origins.toml"]
watch = false
remote = { url = "http://127.0.0.1:8080/origins" }
"""

# It has no capacity, so the first agent owns every check.
PEER = """
node = { name = "edge-2", state_dir = "state", capacity = 0 }
gossip = { bind = "127.0.0.1:7947", join = ["127.0.0.1:7946"], key_file = "pop.key" }
probe = { allow = ["127.0.0.0/8"] }
resolver = { nameservers = ["127.0.0.1:5353"] }
table = { path = "peer.table", capacity = 256 }
admin = { socket = "peer.sock" }
defaults = { interval = "2s", timeout = "2s", rise = 1, fall = 1 }
origins = { files = ["origins.toml"], watch = false }
"""

ORIGINS = """
reference = [{ name = "world", address = "127.0.0.3:8080" }]
origin = [
    { name = "up", address = "127.0.0.1:8080", path = "/up" },
    { name = "down", address = "127.0.0.1:9" },
    { name = "flapping", address = "127.0.0.1:8080", path = "/flapping" },
    { name = "secure", address = "127.0.0.1:8443", kind = "https", verify = false },
    { name = "named", address = "shop.test:8080", addresses = "all" },
    { name = "several", address = "127.0.0.1:8080", check = [{ path = "/a" }, { path = "/b" }] },
    { name = "denied", address = "10.0.0.1:80", source_address = "10.0.0.2" },
]
"""

HAPROXY = "backend shop\n  option httpchk\n  server one 127.0.0.1:80 check\n"
HAPROXY_WITH_REMARK = HAPROXY + "  option external-check\n"
TARGETS = '[{"targets": ["127.0.0.1:8080"], "labels": {"name": "shop"}}]\n'

# These subcommands print an answer of the admin API, which the OpenAPI document describes in
# full. Their nested values depend on timing, so only their top-level fields are recorded.
API_ANSWERS = ("status", "why", "top", "events", "outages", "member list", "check up --everywhere")

WITHOUT_AGENT = [
    "check http://127.0.0.1:8080/",
    "check https://127.0.0.1:8443/ --no-verify",
    "check 127.0.0.1:9",
    "check nonsense://127.0.0.1:9",
    "config check agent.toml",
    "config check missing.toml",
    "config convert haproxy haproxy.cfg",
    "config convert haproxy remark.cfg",
    "config convert haproxy missing.cfg",
    "init --dir new --join 127.0.0.1 --interface lo --from haproxy.cfg",
    "config convert prometheus targets.json",
    "init --dir listed --join 127.0.0.1 --interface lo --from targets.json",
    "status --socket missing.sock",
    "table get up --table missing",
    "no-such-subcommand",
    "status --no-such-flag",
]

WITHOUT_JSON = ["config example", "key new", "key new pop.key", "generate package", "--version"]

# These run in order, with `--config agent.toml --json`.
WITH_AGENT = [
    "check up",
    "check down",
    "check named",
    "check several",
    "check denied",
    "check absent",
    "check up --everywhere",
    "status",
    "why up",
    "why down",
    "why absent",
    "why up --at 2020-01-01T00:00:00Z",
    "origin report up",
    "origin report absent",
    "top",
    "page",
    "events --name down",
    "events --name flapping --kind down",
    "flapping",
    "outages",
    "table get up",
    "table get absent",
    "table dump --name up",
    "table stat",
    "table verify",
    "config diff",
    "origin down up --dry-run",
    "origin down up",
    "origin up up",
    "origin drain up --for 1h --why maintenance",
    "origin list",
    "origin auto up",
    "origin add extra 127.0.0.1:8080 path=/extra",
    "origin added",
    "origin remove extra",
    "origin remove absent",
    "member evict edge-9 --for 1h",
    "member list",
    "member forget edge-9",
    "freeze",
    "unfreeze",
]


def add_run(surface: Surface, program: Program, line: str, flags: str, label: str = "") -> None:
    """Runs a subcommand, and adds its exit status and the fields of its JSON output."""
    result = program.run(f"{line} {flags}")
    surface[f"exit {label or line}"] = str(result.returncode)
    for text in result.stdout.splitlines() if "--json" in flags else []:
        depth = 1 if line.startswith(API_ANSWERS) else 16
        add_fields(surface, f"json {label or line} $", json.loads(text), depth)
    # Whether a span has this field depends on timing. The OpenAPI document describes it.
    surface.pop(f"json {line} $.first_failure_ms", None)


def add_reason_codes(surface: Surface, program: Program) -> None:
    """Fills a copy of the table with one entry per reason code (see agent/table/LAYOUT.md)."""
    first_slot, slot_bytes = 86_016, 128
    table = bytearray(Path("table").read_bytes())
    capacity = struct.unpack_from("<Q", table, 40)[0]
    for code in range(2 * capacity):
        name, value = str(code).encode(), (2 << 48, code << 48)
        slot = struct.pack("<7Q72s", 1, len(name), 0, *value, *value, name) if code < 256 else b""
        start = first_slot + code * slot_bytes
        table[start : start + slot_bytes] = slot.ljust(slot_bytes, b"\0")
    Path("reasons.table").write_bytes(table)
    for entry in program.query("table dump --table reasons.table").get("origins", []):
        if entry.get("reason", "unknown_reason") != "unknown_reason":
            surface[f"reason-code {entry['name']}"] = entry["reason"]


def wait_for_verdict(program: Program, name: str, verdict: str) -> None:
    line = f"table get {name} --table table"
    wait_until(f"{name} to be {verdict}", lambda: verdict in program.run(line).stdout.split()[1:2])


def settle(program: Program) -> None:
    """Waits until every origin has its verdict and one of them has flapped."""
    wait_until("the answer of the control plane", Path("state/edge-1.remote.toml").exists)
    program.require("reload --config agent.toml")
    for name in ("up", "flapping", "secure", "named", "several", "remote"):
        wait_for_verdict(program, name, "up")
    wait_for_verdict(program, "down", "down")
    for status, verdict in ((503, "down"), (200, "up")):
        Handler.statuses["/flapping"] = status
        wait_for_verdict(program, "flapping", verdict)
    wait_until("events at the webhook", lambda: len(Handler.events) > 7)


def add_streams(surface: Surface, program: Program) -> None:
    """Adds the fields of `table watch`, of the events file and of webhook requests."""
    with program.start("table watch --table table --json") as watch:
        if watch.stdout and (line := watch.stdout.readline()):
            add_fields(surface, "json table watch $", json.loads(line))
    lines = Path("events.jsonl").read_text(encoding="utf-8").splitlines()
    for source, events in (("events.file", map(json.loads, lines)), ("webhook", Handler.events)):
        for event in list(events):
            # Second opinions depend on timing. The OpenAPI document describes them.
            event.pop("opinions", None)
            add_fields(surface, f"json {source} $", event)


def add_scrape(surface: Surface, program: Program) -> None:
    """Scrapes with an override active, because some metrics have no series without one."""
    program.require("origin drain secure --for 1h --config agent.toml")
    wait_for_verdict(program, "secure", "draining")
    accept = {"Accept": "application/openmetrics-text"}
    scrape = urllib.request.Request("http://127.0.0.1:9946/metrics", headers=accept)
    with urllib.request.urlopen(scrape) as response:
        surface.update(metrics.parse(response.read().decode()))
    for path in ("/ready", "/reachable"):
        try:
            code = urllib.request.urlopen(f"http://127.0.0.1:9946{path}").status
        except urllib.error.HTTPError as error:
            code = error.code
        surface[f"status GET {path}"] = str(code)
    status = program.query("status --config agent.toml")
    add_fields(surface, "json status $.counters", status.get("counters"))


def add_operations(surface: Surface, program: Program) -> None:
    flags = "--config agent.toml --json"
    for line in WITH_AGENT:
        add_run(surface, program, line, flags)
    # The findings of `doctor`, and so its exit status, depend on the host.
    add_fields(surface, "json doctor $", program.query("doctor --pop --config agent.toml"))
    write("origins.toml", ORIGINS.replace('"down"', '"renamed"').replace("/up", "/changed"))
    add_run(surface, program, "config diff", flags, "config diff (changed)")
    add_run(surface, program, "reload", flags)
    write("origins.toml", "not TOML")
    add_run(surface, program, "config diff", flags, "config diff (invalid)")
    add_run(surface, program, "reload", flags, "reload (invalid)")
    write("origins.toml", ORIGINS)
    for line in ("drain", "undrain"):
        add_run(surface, program, line, flags)


def collect(program: Program) -> Surface:
    surface: Surface = {}
    write("agent.toml", AGENT)
    write("peer.toml", PEER)
    write("origins.toml", ORIGINS)
    write("api.token", "0123456789abcdef0123456789abcdef\n")
    write("haproxy.cfg", HAPROXY)
    write("targets.json", TARGETS)
    write("remark.cfg", HAPROXY_WITH_REMARK)
    program.require(f"key new {HOME / 'pop.key'}")
    for line in WITHOUT_AGENT:
        add_run(surface, program, line, "--json")
    for line in WITHOUT_JSON:
        add_run(surface, program, line, "")
    add_run(surface, program, "run --config missing.toml", "")
    with program.agent("agent.toml") as agent, program.agent("peer.toml"):
        settle(program)
        add_streams(surface, program)
        add_scrape(surface, program)
        add_reason_codes(surface, program)
        add_operations(surface, program)
        surface.update(admin_api.collect())
    surface["exit run (SIGTERM)"] = str(agent.returncode)
    return surface


def collect_reports(program: Program) -> Surface:
    """Adds the reports of `demo` and `bench probe`. The demonstration takes about 20 s."""
    surface: Surface = {}
    add_fields(surface, "json demo $", program.query("demo --origins 20 --nodes 3 --seconds 18"))
    bench = "bench probe --targets 2 --rate 20 --duration 1"
    add_fields(surface, "json bench probe $", program.query(bench))
    sweep = "bench probe --sweep --targets 1 --max-rate 1 --duration 1"
    add_fields(surface, "json bench probe --sweep $", program.query(sweep))
    # These fields are null if no rate was sustained, which depends on the host's load.
    for field in ("late_us_p99", "latency_us_p99"):
        if (entry := f"json bench probe --sweep $.sweeps[].{field}") in surface:
            add(surface, entry, "integer|null")
    return surface
