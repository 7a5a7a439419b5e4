vcl 4.1;
# HTTP/1.0 with and without a Host header. A .request ignores .host_header.
backend bare {
    .host = "127.0.0.1"; .port = "${HTTP}"; .host_header = "unused.example";
    .probe = {
        .request = "GET /health HTTP/1.0";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
backend named {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .request = "HEAD /health HTTP/1.0" "Host: shop.example";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
