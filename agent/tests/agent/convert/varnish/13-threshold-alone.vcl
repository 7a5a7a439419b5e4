vcl 4.1;
# Without .window, the window is the threshold plus one.
backend two {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .url = "/health";
        .interval = 500ms; .threshold = 2;
    }
}
backend ten {
    .host = "127.0.0.1"; .port = "${HTTP}";
    .probe = {
        .url = "/health";
        .interval = 0.25 s; .threshold = 10;
    }
}
