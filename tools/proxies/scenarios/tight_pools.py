"""The capacity of a pool's origins, and the timeouts and retries with which each proxy can overload them."""

from proxies.harness.configs.envoy import OTHER_HOST
from proxies.harness.configs.varnish import RETRY
from proxies.harness.scenario import Json, Pool

CLIENT_TIMEOUT_S = 4
# The failures after which a request is repeated on another server. Each value includes those before it.
RETRIES = ("none", "timeout", "status")


def set_capacity(pool: Pool, load: float, backlog_s: float, cost_s: float = 0.2, is_single_queue: bool = False) -> None:
    """Makes the origins of `pool` busy for the share `load` of the time. A request occupies a worker for about `cost_s`."""
    assert pool.rate
    for member in pool.members:
        per_s = pool.rate * member.weight / sum(other.weight for other in pool.members) / load
        workers = max(1, round(per_s * cost_s))
        member.behaviour["capacity"] = {"workers": workers, "cost_s": workers / per_s, "backlog_s": backlog_s, "is_single_queue": is_single_queue}


def create_options(proxy: str, timeout_s: float, retries: str, max_fails: int = 0, uses_least: bool = False) -> Json:
    """Returns a pool's options for `proxy`. Only nginx has `max_fails`, and Varnish cannot balance by the least requests."""
    level = RETRIES.index(retries)
    match proxy:
        case "haproxy":
            failures = "all-retryable-errors" if retries == "status" else "conn-failure empty-response response-timeout"
            lines = ["retries 2", "option redispatch 1", f"retry-on {failures}"] if level else ["retries 0"]
            return {"lines": [f"timeout server {timeout_s * 1000:.0f}ms", *lines], "balance": "leastconn" if uses_least else "roundrobin"}
        case "nginx":
            failures = ("off", "error timeout", "error timeout http_503")[level]
            location = f"proxy_read_timeout {timeout_s * 1000:.0f}ms; proxy_next_upstream {failures};"
            return {"location": location, "parameters": f"max_fails={max_fails}", "upstream": "least_conn;" * uses_least}
        case "envoy":
            policy: Json = {"retry_on": "5xx" if retries == "status" else "connect-failure,reset", "per_try_timeout": f"{timeout_s}s", "num_retries": 2}
            policy |= {"retry_host_predicate": [OTHER_HOST], "host_selection_retry_max_attempts": 3}
            route = {"timeout": "0s", "retry_policy": policy} if level else {"timeout": f"{timeout_s}s"}
            return {"route": route, "cluster": {"lb_policy": "LEAST_REQUEST" if uses_least else "ROUND_ROBIN"}}
    subroutines = [("vcl_backend_error", RETRY), ("vcl_backend_response", f"if (beresp.status == 503) {{ {RETRY} }}")]
    return {"attributes": f".first_byte_timeout = {timeout_s}s;", **dict(subroutines[:level])}
