"""Edits each proxy's configuration under traffic, and reloads the proxy later.

The edit adds a server, changes an address and, in HAProxy and Varnish, changes the health path. The new
servers and the new path work only from the reload on, and the old ones stop working after it.
"""

from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.scenario import (
    PROXIES,
    Check,
    Event,
    Measure,
    Member,
    Pool,
    Scenario,
    Site,
    Traffic,
)

OLD = [f"10.20.0.{n}" for n in (1, 2, 3)]
NEW = [f"10.20.0.{n}" for n in (1, 2, 4, 5)]


def create(proxy: str, staged_s: float, measured_s: float) -> Scenario:
    path, other = ("/ready", "/health") if proxy in ("haproxy", "varnish") else ("/health", "/ready")
    settled_s = staged_s + 4
    events = [
        Event(-1, "block", {"how": "refuse", "hosts": NEW[2:]}),
        Event(-1, "behave", {"hosts": OLD, "retired_paths": ["/ready"]}),
        Event(0, "edit", {"pool": "shop", "hosts": NEW, "check": {"path": path}}),
        Event(staged_s, "read_verdicts", measures=[
            Measure("staged origins", 0, 4, "verdict"),
            Measure("staged origins that are Up", 0, 4, "verdict", detail="up"),
            Measure("early probes", -staged_s, 0, "probes", detail="agent:/ready", factor=0),
        ]),
        Event(staged_s, "unblock", {"hosts": NEW[2:]}),
        Event(staged_s, "behave", {"hosts": OLD, "retired_paths": []}),
        Event(staged_s, "reload"),
        Event(staged_s, "behave", {"hosts": OLD + NEW[2:], "retired_paths": [other]}),
        # Requests that the old configuration has routed are still in flight.
        Event(staged_s + 1, "block", {"how": "refuse", "hosts": OLD[2:]}),
        Event(staged_s + 1, "await_output", {"words": "status", "text": "4 up"}),
        Event(settled_s, "observe", measures=[
            # The reload and the wait for the verdicts take an unknown time, so this begins before the warm-up.
            Measure("failed", -settled_s - 3600, measured_s, factor=1),
            Measure("origins in use", 0, measured_s, "used", NEW, reduction="distinct", at_least=len(NEW)),
            Measure("probes of another path", 0, measured_s, "probes", detail=f"agent:{other}", factor=0),
            Measure("probes per origin and interval", 0, measured_s, "probes", divisor=measured_s * len(NEW)),
        ]),
    ]
    site = Site(proxy, [Pool("shop", [*map(Member, OLD)], Check(interval_s=1), rate=50)], servers=1, avoids=False)
    return Scenario(f"follow-{proxy}", site, Traffic(timeout_s=10, warm_up_s=1), events, stall_s=2)


def main() -> int:
    parser = create_parser(__doc__, jobs=4)
    parser.add_argument("--staged-s", type=float, default=60, help="the time before the reload")
    parser.add_argument("--measured-s", type=float, default=20, help="the time for counting probes")
    args = parser.parse_args()
    campaign = Campaign(args)
    campaign.run([create(proxy, args.staged_s, args.measured_s) for proxy in PROXIES])
    campaign.print_outcomes()
    return campaign.finish()
