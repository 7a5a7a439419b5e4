vcl 4.1;
# A timeout of 0 selects the default.
backend shop {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .url = "/health"; .timeout = 0s; .initial = 0;
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
backend failing {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .url = "/500"; .timeout = 0s;
        .interval = 1s; .window = 2; .threshold = 1;
    }
}
