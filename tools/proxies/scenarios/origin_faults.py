"""The faults of origins that several presets draw."""

from proxies.harness.scenario import Event, Json, Pool

SINGLE_ORIGIN = ("error", "refuse", "gone", "hang", "drain", "one-server")
# The last two affect the whole pool, and are harmless: its latency rises, or only its health path fails.
COMMON = (*SINGLE_ORIGIN, "slow", "blip")
# These add the status 500, an origin that fails half of its responses, and the status 403 for one server.
ALL = (*COMMON, "error-500", "brown-out", "forbidden")


def create(at_s: float, kind: str, pools: list[Pool], member: int, seconds: float, server: int = 0) -> Event:
    """Returns the fault `kind` at one `member` of each of `pools`. Some kinds affect only one `server`."""
    everyone = [host for pool in pools for host in pool.hosts]
    error = {"probe_status": 503, "client_status": 503}
    kinds: dict[str, tuple[str, Json]] = {
        "error": ("behave", error),
        "error-500": ("behave", dict.fromkeys(error, 500)),
        "brown-out": ("behave", error | {"failing_share": 0.5}),
        "forbidden": ("behave", dict.fromkeys(error, 403) | {"only_server": server}),
        "refuse": ("block", {"how": "refuse"}),
        "gone": ("block", {"how": "drop"}),
        "one-server": ("block", {"how": "drop", "server": server}),
        "hang": ("pause", {}),
        "drain": ("drain", {"notice_s": 7}),
        "slow": ("behave", {"hosts": everyone, "probe_latency_s": 0.7, "client_latency_s": 0.7}),
        "blip": ("behave", {"hosts": everyone, "probe_status": 503, "seconds": 3}),
        "pause-at-probe": ("pause", {"at_probe": True}),
        "slow-health": ("behave", {"probe_latency_s": seconds, "seconds": 20}),
        "health-fails": ("behave", {"probe_status": 503}),
    }
    event, args = kinds[kind]
    return Event(at_s, event, {"hosts": [pool.hosts[member] for pool in pools], "seconds": seconds} | args)
