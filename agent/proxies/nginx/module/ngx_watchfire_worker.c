/* Each worker's timer, which opens the table, updates idle upstreams and writes the log.
 *
 * Only the first worker logs, so that a message appears once. Problems are logged at the level
 * `error`, because nginx discards lower levels by default.
 */

#include "ngx_watchfire.h"

#define TIMER_PERIOD_MS 1000
#define LOGGED_LINES_MAX 20
#define LOGGED_NAME_BYTES 255
/* ngx_escape_json writes at most six bytes for each byte. */
#define ESCAPED_NAME_BYTES (6 * LOGGED_NAME_BYTES + 1)

#define log_message(level, module, format, ...)                                                    \
    ngx_log_error(level, (module)->timer.log, 0, "watchfire (%s): " format,                        \
                  (module)->protocol->name, __VA_ARGS__)

static ngx_flag_t
is_logging_worker(void)
{
    return ngx_worker == 0 && !ngx_exiting;
}

/* Returns `name` without control characters or bare quotes, so that it stays on one log line. */
static const u_char *
escape(u_char buffer[ESCAPED_NAME_BYTES], watchfire_name name)
{
    size_t length = ngx_min(name.length, LOGGED_NAME_BYTES);

    *(u_char *) ngx_escape_json(buffer, (u_char *) name.bytes, length) = '\0';
    return buffer;
}

static void
log_attempt(void *context, const char *error)
{
    ngx_watchfire_t *module = context;

    if (is_logging_worker() && error != NULL) {
        log_message(NGX_LOG_ERR, module,
                    "failed to open the table: %s; using every server and retrying once a second",
                    error);
    } else if (is_logging_worker() && module->error[0] != '\0') {
        log_message(NGX_LOG_NOTICE, module, "opened the table %V", &module->path);
    }
    ngx_cpystrn((u_char *) module->error, (u_char *) (error ? error : ""), sizeof(module->error));
    /* The next request must poll the table. */
    module->polled_ms = ngx_current_msec - NGX_WATCHFIRE_POLL_MS;
}

static void
log_freshness(ngx_watchfire_t *module)
{
    unsigned stale = !watchfire_fresh(module->table, watchfire_now_ns(), NULL);

    if (stale && !module->logged_stale) {
        log_message(NGX_LOG_ERR, module, "the table %V is stale; check that the agent is running",
                    &module->path);
    } else if (!stale && module->logged_stale) {
        log_message(NGX_LOG_NOTICE, module, "the table %V is fresh again", &module->path);
    }
    module->logged_stale = stale;
}

/* Logs the upstreams that entered or left panic mode. Later calls log those beyond the limit. */
static void
log_panic(ngx_watchfire_t *module)
{
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;
    ngx_uint_t lines = 0;

    for (ngx_uint_t i = 0; i < module->upstreams.nelts && lines < LOGGED_LINES_MAX; i++) {
        ngx_watchfire_upstream_t *upstream = upstreams[i];
        u_char name[ESCAPED_NAME_BYTES];

        if (upstream->evaluation.is_in_panic == upstream->logged_panic) {
            continue;
        }
        escape(name, (watchfire_name) {upstream->name.data, upstream->name.len});
        if (upstream->evaluation.is_in_panic) {
            log_message(NGX_LOG_ERR, module,
                        "upstream \"%s\" is in panic mode: too few origins are usable, so it also "
                        "uses those that are Down",
                        name);
        } else {
            log_message(NGX_LOG_NOTICE, module, "upstream \"%s\" has left panic mode", name);
        }
        upstream->logged_panic = upstream->evaluation.is_in_panic;
        lines++;
    }
}

static void
log_unmatched_server(const ngx_watchfire_t *module, const watchfire_server *server)
{
    u_char pool[ESCAPED_NAME_BYTES], name[ESCAPED_NAME_BYTES], address[ESCAPED_NAME_BYTES];
    int coverage = watchfire_coverage(module->table, server, watchfire_now_ns());

    log_message(NGX_LOG_ERR, module, "no origin matches server \"%s\" (%s) in upstream \"%s\"%s",
                escape(name, server->name), escape(address, server->address),
                escape(pool, server->pool),
                coverage == WATCHFIRE_OTHER_ADDRESS
                    ? ", because the origin of that name probes another address"
                    : "");
}

static uint64_t
hash_server(const watchfire_server *server)
{
    /* The multiplication makes the result depend on which pool has which address. */
    return (watchfire_hash(server->pool.bytes, server->pool.length) | 1)
           * watchfire_hash(server->address.bytes, server->address.length);
}

/* Adds the servers of `upstream` that match no origin to `*count`, and logs them until `*count`
 * reaches `lines`. */
static void
scan_unmatched(ngx_watchfire_upstream_t *upstream, ngx_uint_t *count, ngx_uint_t lines)
{
    const ngx_watchfire_t *module = upstream->module;

    upstream->unmatched_hash = 0;
    upstream->is_scanned = upstream->evaluation.matched == upstream->marked_servers;
    if (upstream->is_scanned || ngx_watchfire_lock_peers(upstream) != NGX_OK) {
        return;
    }
    const ngx_watchfire_peer_t *peers = module->peers.elts;
    uint64_t now_ns = watchfire_now_ns();

    for (ngx_uint_t i = 0; i < module->peers.nelts; i++) {
        char origin[WATCHFIRE_NAME_BYTES];

        if (watchfire_match(module->table, &peers[i].server, now_ns, origin, NULL) > 0) {
            continue;
        }
        upstream->unmatched_hash += hash_server(&peers[i].server);
        if ((*count)++ < lines) {
            log_unmatched_server(module, &peers[i].server);
        }
    }
    upstream->is_scanned = 1;
    module->protocol->unlock(upstream);
}

/* Logs the servers that match no origin, if that set has changed. */
static void
log_unmatched(ngx_watchfire_t *module)
{
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;
    ngx_uint_t count = 0;
    uint64_t hash = 0;

    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        if (!upstreams[i]->is_scanned) {
            scan_unmatched(upstreams[i], &count, 0);
        }
        hash += upstreams[i]->unmatched_hash;
    }
    if (hash == module->logged_unmatched_hash) {
        return;
    }
    module->logged_unmatched_hash = count = 0;
    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        scan_unmatched(upstreams[i], &count, LOGGED_LINES_MAX);
        module->logged_unmatched_hash += upstreams[i]->unmatched_hash;
    }
    if (count == 0) {
        log_message(NGX_LOG_NOTICE, module, "every server matches an origin in %V", &module->path);
    } else {
        log_message(NGX_LOG_ERR, module,
                    "servers that match no origin and are always used: %ui (\"watchfire_status\" "
                    "lists all); add their origins or use \"watchfire_origin\"",
                    count);
    }
}

/* Reports the result of the last marking to the agent, for `watchfire doctor`. */
static void
send_heartbeat(const ngx_watchfire_t *module)
{
    ngx_watchfire_upstream_t *const *upstreams = module->upstreams.elts;
    size_t servers = 0, matched = 0;

    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        ngx_watchfire_return_t *latest = upstreams[i]->latest_return;

        if (latest->servers > 0) {
            watchfire_lazy_note_return(module->lazy, upstreams[i]->name.data, upstreams[i]->name.len,
                                       latest->servers, latest->reason, watchfire_now_ns());
            latest->servers = 0;
        }
        servers += upstreams[i]->marked_servers;
        matched += upstreams[i]->evaluation.matched;
    }
    watchfire_lazy_heartbeat(module->lazy, module->name, servers, matched, watchfire_now_ns());
}

static void
on_timer(ngx_event_t *timer)
{
    ngx_watchfire_t *module = timer->data;
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;

    ngx_add_timer(timer, TIMER_PERIOD_MS);
    if (module->is_foreign) {
        if (is_logging_worker()) {
            watchfire_lazy_problem(module->lazy, module->name, NGX_WATCHFIRE_FOREIGN);
        }
        return;
    }
    if (!is_logging_worker()) {
        ngx_watchfire_close_link(module);
    } else if (module->link != NULL) {
        watchfire_link_poll(module->link, watchfire_now_ns());
    }
    module->table = watchfire_lazy_table(module->lazy, watchfire_now_ns());
    if (module->table == NULL) {
        if (is_logging_worker()) {
            send_heartbeat(module);
        }
        return;
    }

    /* If only this worker saw the table go stale, only this worker can revert a zone's marks
     * afterwards, and it may receive no further request for that upstream. */
    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        const watchfire_evaluation *last = &upstreams[i]->evaluation;

        upstreams[i]->has_new_tries |= last->is_temporary || last->needs_statuses;
        ngx_watchfire_update(upstreams[i]);
    }

    if (!is_logging_worker()) {
        return;
    }
    log_freshness(module);
    log_panic(module);
    log_unmatched(module);
    send_heartbeat(module);
}

void
ngx_watchfire_start(ngx_watchfire_t *module, ngx_cycle_t *cycle)
{
    module->lazy = watchfire_lazy_new((const char *) module->path.data, log_attempt, module);
    module->timer.handler = on_timer;
    module->timer.data = module;
    module->timer.log = cycle->log;
    module->timer.cancelable = 1;
    on_timer(&module->timer);
}
