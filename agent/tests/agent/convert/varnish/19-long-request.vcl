vcl 4.1;
# A long string that contains quotes.
backend shop {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .request = """GET /health HTTP/1.1""" "Host: shop.example"
            {"If-None-Match: "v1""} "Connection: close";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
