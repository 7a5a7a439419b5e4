vcl 4.1;
# Repeated headers, and headers that replace the defaults of a probe.
backend shop {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .request = "OPTIONS / HTTP/1.1" "host:shop.example" "User-Agent: Varnish Health Probe"
            "Accept: text/html" "X-List: one" "X-List: two" "Cookie: a=1" "Cookie: b=2"
            "Connection: Close";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
