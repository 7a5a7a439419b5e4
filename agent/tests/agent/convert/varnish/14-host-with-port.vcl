vcl 4.1;
# The Host header is the text of .host, including its port.
backend shop { .host = "127.0.0.1:${HTTP}"; .probe = { .url = "/health?a=%20b"; .interval = 1s; .window = 2; .threshold = 1; } }
