vcl 4.1;
# The default probe is declared last, and backends share it with different Host headers.
backend unused None;
backend right { .host = "127.0.0.1"; .port = "${HTTP}"; .host_header = "shop.example"; }
backend other { .host = "127.0.0.1"; .port = "${HTTP}"; .host_header = "other.example:8080"; }
probe default { .url = "/404"; .expected_response = 404; .interval = 1s; .window = 2; .threshold = 1; }
