vcl 4.0;
# VCL 4.0, with an inline probe between other attributes.
import std;
backend shop {
    .probe = { .url = "/301"; .expected_response = 301; .interval = 1s; .window = 2; .threshold = 1; }
    .host = "127.0.0.1";
    .port = "${HTTP}";
    .between_bytes_timeout = 2m;
}
sub vcl_recv {
    if (!std.healthy(req.backend_hint)) { return (synth(503, {"probe { failed"})); }
}
