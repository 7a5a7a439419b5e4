"""The modules load the configuration that the manual of release 0.7.0 prints."""

import unittest

from proxies.drivers.base import fetch
from proxies.drivers.nginx import Nginx
from proxies.fixtures.nginx_proxy import TEMP_PATHS
from proxies.fixtures.pop import Pop, origins_file
from proxies.fixtures.sandbox import REPOSITORY, need, wait_until


class ReleasedExample(unittest.TestCase):
    def test_nginx_applies_a_verdict(self):
        stream = need("/usr/lib/nginx/modules/ngx_stream_module.so", "apt-get install libnginx-mod-stream")
        modules = [stream, *Nginx.build().glob("ngx_*_watchfire_module.so")]
        pop = self.enterContext(Pop.run(origins_file({"shop/192.0.2.10:7001": "192.0.2.10:7001"}), agents=1))
        pop.command("origin", "drain", "shop/192.0.2.10:7001")
        text = (REPOSITORY / "tools/compat/examples/module.conf").read_text()
        for printed, local in {
            "user www-data;": "user root root; daemon off; pid nginx.pid;",
            "include /etc/nginx/modules-enabled/*.conf;": "".join(f"load_module {module};" for module in modules),
            "/run/watchfire/table": str(pop.table_path),
            "http {": "http { access_log off;" + "".join(f"{name}_temp_path temp;" for name in TEMP_PATHS),
        }.items():
            text = text.replace(printed, local)
        (pop.home / "nginx.conf").write_text(text)
        with Nginx(pop.home, port=8081, env=Nginx.module_env()).run():
            wait_until("the verdict in the status", lambda: "draining" in fetch(8081, "/watchfire"))
