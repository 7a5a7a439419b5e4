"""One driver per proxy, which writes a site's configuration and runs the proxy on one server."""

from proxies.drivers.base import Driver
from proxies.drivers.envoy import Envoy
from proxies.drivers.haproxy import Haproxy
from proxies.drivers.nginx import Nginx
from proxies.drivers.varnish import Varnish

DRIVERS: dict[str, type[Driver]] = {"haproxy": Haproxy, "nginx": Nginx, "envoy": Envoy, "varnish": Varnish}

__all__ = ["DRIVERS", "Driver", "Envoy", "Haproxy", "Nginx", "Varnish"]
