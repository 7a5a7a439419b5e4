/* The JSON document that `watchfire_status` serves. */

#include "ngx_watchfire.h"

#define INITIAL_BYTES 4096

/* A growing buffer. After a failed allocation, it ignores further output. */
typedef struct {
    ngx_array_t bytes;
    ngx_flag_t failed;
} json_t;

static void
json_init(json_t *json, ngx_pool_t *pool)
{
    json->failed = ngx_array_init(&json->bytes, pool, INITIAL_BYTES, 1) != NGX_OK;
}

static void
append_bytes(json_t *json, const void *bytes, size_t length)
{
    void *end = json->failed ? NULL : ngx_array_push_n(&json->bytes, length);

    if (end == NULL) {
        json->failed = 1;
    } else {
        ngx_memcpy(end, bytes, length);
    }
}

static void
append(json_t *json, const char *text)
{
    append_bytes(json, text, ngx_strlen(text));
}

/* Returns the length of the multi-byte UTF-8 sequence at `start`, or 0 if it is invalid. */
static size_t
utf8_length(u_char *start, size_t available)
{
    u_char *end = start;
    uint32_t code = *start > 0xf4 ? UINT32_MAX : ngx_utf8_decode(&end, available);

    if (code > 0x10ffff || (code >= 0xd800 && code <= 0xdfff)) {
        return 0;
    }
    for (const u_char *p = start + 1; p < end; p++) {
        if ((*p & 0xc0) != 0x80) {
            return 0;
        }
    }
    return (size_t) (end - start);
}

/* Appends `prefix` and a JSON string. Bytes that are not valid UTF-8 become U+FFFD. */
static void
append_string(json_t *json, const char *prefix, watchfire_name text)
{
    append(json, prefix);
    append(json, "\"");
    for (size_t i = 0; i < text.length;) {
        u_char *next = (u_char *) text.bytes + i;
        size_t length = *next < 0x80 ? 1 : utf8_length(next, text.length - i);

        if (length == 0) {
            append(json, "\\ufffd");
            length = 1;
        } else if (length == 1) {
            u_char escaped[sizeof("\\u0000")];

            *(u_char *) ngx_escape_json(escaped, next, 1) = '\0';
            append(json, (const char *) escaped);
        } else {
            append_bytes(json, next, length);
        }
        i += length;
    }
    append(json, "\"");
}

/* Appends `prefix` and a JSON string, or null if `text` is NULL. */
static void
append_text(json_t *json, const char *prefix, const char *text)
{
    if (text == NULL) {
        append(json, prefix);
        append(json, "null");
    } else {
        append_string(json, prefix, (watchfire_name) {text, ngx_strlen(text)});
    }
}

static void
append_flag(json_t *json, const char *prefix, ngx_flag_t flag)
{
    append(json, prefix);
    append(json, flag ? "true" : "false");
}

static void
append_count(json_t *json, const char *prefix, ngx_atomic_uint_t count)
{
    u_char digits[NGX_ATOMIC_T_LEN];

    append(json, prefix);
    append_bytes(json, digits, (size_t) (ngx_sprintf(digits, "%uA", count) - digits));
}

static const char *
verdict_name(uint8_t verdict)
{
    switch (verdict) {
    case WATCHFIRE_UP:
        return "up";
    case WATCHFIRE_DOWN:
        return "down";
    case WATCHFIRE_DRAINING:
        return "draining";
    default:
        return "unknown";
    }
}

static const char *
pop_state_name(const watchfire_table *table)
{
    switch (watchfire_pop_state(table, NULL)) {
    case WATCHFIRE_BRAKED:
        return "braked";
    case WATCHFIRE_POP_FROZEN:
        return "frozen";
    default:
        return "normal";
    }
}

/* Appends the object of one server to `json`, and to `unmatched` if it matches no origin. */
static void
append_server(json_t *json, json_t *unmatched, const watchfire_table *table,
              const ngx_watchfire_peer_t *peer)
{
    char origin[WATCHFIRE_NAME_BYTES];
    watchfire_answer answer = {0};
    int length = watchfire_match(table, &peer->server, watchfire_now_ns(), origin, &answer);

    append_string(json, "{\"name\":", peer->server.name);
    append_string(json, ",\"address\":", peer->server.address);
    append_flag(json, ",\"backup\":", peer->backup);
    append_flag(json, ",\"used\":", *peer->down == 0);
    if (length > 0) {
        append_string(json, ",\"origin\":{\"name\":", (watchfire_name) {origin, (size_t) length});
        append_text(json, ",\"verdict\":", verdict_name(answer.verdict));
        append_text(json, ",\"reason\":", watchfire_reason(answer.reason));
        append_flag(json, ",\"degraded\":", answer.flags & WATCHFIRE_DEGRADED);
        append_flag(json, ",\"forced\":", answer.flags & WATCHFIRE_FORCED);
        append(json, "}}");
        return;
    }
    append(json, ",\"origin\":null}");
    append(unmatched, unmatched->bytes.nelts > 0 ? "," : "");
    append_string(unmatched, "{\"upstream\":", peer->server.pool);
    append_string(unmatched, ",\"name\":", peer->server.name);
    append_string(unmatched, ",\"address\":", peer->server.address);
    int coverage = watchfire_coverage(table, &peer->server, watchfire_now_ns());
    append_flag(unmatched, ",\"other_address\":", coverage == WATCHFIRE_OTHER_ADDRESS);
    append(unmatched, "}");
}

static void
append_upstream(json_t *json, json_t *unmatched, ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    ngx_watchfire_update(upstream);
    if (ngx_watchfire_lock_peers(upstream) != NGX_OK) {
        json->failed = 1;
        return;
    }
    const ngx_watchfire_peer_t *peers = module->peers.elts;

    append_string(json, "{\"name\":", (watchfire_name) {upstream->name.data, upstream->name.len});
    append_flag(json, ",\"panic\":", upstream->evaluation.is_in_panic);
    append_flag(json, ",\"has_returned\":", upstream->marks->has_returned != 0);
    append(json, ",\"servers\":[");
    for (ngx_uint_t i = 0; i < module->peers.nelts; i++) {
        append(json, i > 0 ? "," : "");
        append_server(json, unmatched, module->table, &peers[i]);
    }
    append(json, "]}");
    module->protocol->unlock(upstream);
}

static void
append_reports(json_t *json, const ngx_watchfire_reports_t *reports)
{
    if (!reports->enabled) {
        append(json, "null");
        return;
    }
    const ngx_watchfire_counters_t *counters = reports->counters;
    ngx_err_t error = (ngx_err_t) counters->last_error;
    u_char cause[NGX_WATCHFIRE_ERROR_BYTES];

    *ngx_strerror(error, cause, sizeof(cause) - 1) = '\0';
    append_text(json, "{\"path\":", reports->path);
    append_text(json, ",\"error\":", error != 0 ? (const char *) cause : NULL);
    append_count(json, ",\"sent\":", counters->sent);
    append_count(json, ",\"rate_limited\":", counters->rate_limited);
    append_count(json, ",\"unmatched\":", counters->unmatched);
    append_count(json, ",\"send_errors\":", counters->send_errors);
    append(json, "}");
}

static void
append_module(json_t *json, ngx_watchfire_t *module)
{
    if (module == NULL) {
        append(json, "null");
        return;
    }
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;
    const watchfire_table *table = module->table;
    json_t unmatched;

    json_init(&unmatched, json->bytes.pool);
    append_text(json, "{\"table\":{\"path\":", (const char *) module->path.data);
    append_text(json, ",\"error\":", table ? NULL : module->error);
    append_flag(json, ",\"fresh\":", table && watchfire_fresh(table, watchfire_now_ns(), NULL));
    append_text(json, ",\"pop_state\":", table ? pop_state_name(table) : NULL);
    append(json, "},\"reports\":");
    append_reports(json, &module->reports);
    append(json, ",\"upstreams\":[");
    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        append(json, i > 0 ? "," : "");
        append_upstream(json, &unmatched, upstreams[i]);
    }
    append(json, "],\"unmatched\":[");
    json->failed |= unmatched.failed;
    append_bytes(json, unmatched.bytes.elts, unmatched.bytes.nelts);
    append(json, "]}");
}

ngx_buf_t *
ngx_watchfire_status(ngx_pool_t *pool, ngx_watchfire_t *http, ngx_watchfire_t *stream)
{
    json_t json;

    json_init(&json, pool);
    append(&json, "{\"http\":");
    append_module(&json, http);
    append(&json, ",\"stream\":");
    append_module(&json, stream);
    append(&json, "}\n");

    ngx_buf_t *buffer = json.failed ? NULL : ngx_calloc_buf(pool);
    if (buffer != NULL) {
        buffer->pos = json.bytes.elts;
        buffer->last = buffer->pos + json.bytes.nelts;
        buffer->memory = 1;
    }
    return buffer;
}
