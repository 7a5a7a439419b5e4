vcl 4.1;
# The body ends at its Content-Length.
backend posts {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .request = "POST / HTTP/1.1" "Host: shop.example" "Content-Type: text/plain"
            "Content-Length: 4" "Connection: close" "" "ping";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
