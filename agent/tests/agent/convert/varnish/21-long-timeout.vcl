vcl 4.1;
# The timeout is longer than the interval.
backend shop {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .url = "/health"; .timeout = 0.25m;
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
backend gone {
    .host = "127.0.0.1"; .port = "${CLOSED}";
    .probe = {
        .timeout = 10s;
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
