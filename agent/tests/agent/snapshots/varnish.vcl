vcl 4.1;
backend plain { .host = "127.0.0.2:9"; .probe = { .url = "/plain"; } }
backend named { .host = "localhost:9"; .probe = {} }
backend bare { .host = "127.0.0.3:9"; }
