vcl 4.1;
# Version 2 of the PROXY protocol.
backend proxied {
    .host = "127.0.0.1"; .port = "${PROXIED}"; .proxy_header = 2;
    .probe = {
        .url = "/v2";
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
