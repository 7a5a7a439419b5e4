/* Records the tries of all workers, and sends the reports that are due to the agent. */

#include "ngx_watchfire.h"

/* The shortest time between two log messages about reports that could not be sent. */
#define LOG_INTERVAL_MS 60000

/* The number of peers that `resolve` can add before the outcomes of others are evicted. */
#define SPARE_PEERS 8192

typedef struct {
    ngx_watchfire_counters_t counters; /* first, so that `reports.counters` points to this struct */
    ngx_atomic_t next_log_ms;
} shared_t;

static shared_t *
get_shared(const ngx_watchfire_t *module)
{
    return (shared_t *) module->reports.counters;
}

/* Allocates the shared state, or takes over `previous` after a reload. */
static ngx_int_t
init_zone(ngx_shm_zone_t *zone, void *previous)
{
    ngx_watchfire_t *module = zone->data;
    ngx_slab_pool_t *pool = (ngx_slab_pool_t *) zone->shm.addr;

    if (previous == NULL) {
        pool->data = ngx_slab_calloc(pool, sizeof(shared_t));
    }
    module->reports.counters = pool->data;
    return pool->data != NULL ? NGX_OK : NGX_ERROR;
}

ngx_int_t
ngx_watchfire_add_report_zone(ngx_conf_t *cf, ngx_watchfire_t *module, ngx_str_t *name, void *tag)
{
    size_t size = ngx_align(sizeof(shared_t), ngx_pagesize) + NGX_WATCHFIRE_ZONE_PAGES * ngx_pagesize;
    ngx_shm_zone_t *zone = ngx_shared_memory_add(cf, name, size, tag);

    if (zone == NULL) {
        return NGX_ERROR;
    }
    zone->init = init_zone;
    zone->data = module;
    return NGX_OK;
}

ngx_int_t
ngx_watchfire_allocate_outcomes(ngx_conf_t *cf, ngx_watchfire_t *module, ngx_uint_t peers)
{
    module->outcome_slots = 2 * (peers + SPARE_PEERS);
    module->outcomes = ngx_watchfire_allocate_shared(cf, module->outcome_slots * sizeof(watchfire_outcomes));
    return module->outcomes != NULL ? NGX_OK : NGX_ERROR;
}

/* Writes the name of the origin that the peer of `connection` matches, and returns its length.
 * Returns 0 if the peer matches no origin. */
static size_t
match_peer(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
           uint64_t now_ns, char name[WATCHFIRE_NAME_BYTES])
{
    const ngx_watchfire_t *module = upstream->module;
    watchfire_server server;

    if (module->protocol->describe_peer(upstream, connection, &server) != NGX_OK) {
        return 0;
    }
    int length = watchfire_match(module->table, &server, now_ns, name, NULL);
    return length > 0 ? (size_t) length : 0;
}

static const char *
get_remedy(ngx_err_t error)
{
    switch (error) {
    case NGX_EAGAIN:
        return "the agent's queue is full; if this persists, raise net.unix.max_dgram_qlen";
    case NGX_EACCES:
        return "add the workers' user to the agent's reports.group";
    default:
        return "check that the agent is running and that its reports.socket is this path";
    }
}

static void
log_send_error(const ngx_watchfire_t *module, ngx_err_t error, uint64_t now_ms)
{
    shared_t *shared = get_shared(module);
    ngx_atomic_uint_t next_log_ms = shared->next_log_ms;

    if (now_ms < next_log_ms
        || !ngx_atomic_cmp_set(&shared->next_log_ms, next_log_ms, now_ms + LOG_INTERVAL_MS))
    {
        return;
    }
    u_char cause[NGX_WATCHFIRE_ERROR_BYTES];

    *ngx_strerror(error, cause, sizeof(cause) - 1) = '\0';
    ngx_log_error(NGX_LOG_ERR, module->timer.log, 0,
                  "watchfire (%s): failed to send a report to %s: %s; %s (logged at most once a "
                  "minute)",
                  module->protocol->name, module->reports.path, cause,
                  get_remedy(error));
}

static void
report_failure(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
               watchfire_outcomes *outcomes, ngx_flag_t is_connect_failure)
{
    ngx_watchfire_t *module = upstream->module;
    ngx_watchfire_reports_t *reports = &module->reports;
    ngx_watchfire_counters_t *counters = reports->counters;

    /* The workers compare their times, so nginx's cached time is not precise enough. */
    uint64_t now_ns = watchfire_now_ns();
    int finding = watchfire_record_tries(outcomes, 0, !is_connect_failure,
                                         is_connect_failure != 0, now_ns);

    if (!reports->enabled || upstream->reports_off) {
        return;
    }
    if (finding == 0) {
        ngx_atomic_fetch_add(&counters->rate_limited, 1);
        return;
    }

    char name[WATCHFIRE_NAME_BYTES];
    size_t length = match_peer(upstream, connection, now_ns, name);

    if (length == 0) {
        ngx_atomic_fetch_add(&counters->unmatched, 1);
        return;
    }

    ngx_err_t error =
        reports->reporter ? 0 : -watchfire_reporter_open(reports->path, &reports->reporter);

    if (error == 0) {
        error = -watchfire_report_finding(reports->reporter, outcomes, finding, name, length);
    }
    counters->last_error = (ngx_atomic_uint_t) error;
    ngx_atomic_fetch_add(error == 0 ? &counters->sent : &counters->send_errors, 1);
    if (error != 0) {
        log_send_error(module, error, now_ns / 1000000);
    }
}

void
ngx_watchfire_record_try(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
                         const ngx_watchfire_try_t *ended)
{
    watchfire_outcomes *outcomes = ngx_watchfire_get_outcomes(upstream->module, connection->sockaddr);

    if (ended->has_failed == 0) {
        watchfire_record_success(outcomes);
    } else if (ended->has_failed == 1) {
        report_failure(upstream, connection, outcomes, ended->is_connect_failure);
    }
    uint8_t state = watchfire_record_duration(outcomes, (uint32_t) ended->duration, (uint32_t) ended->timeout,
                                              ended->has_failed, (uint64_t) ngx_current_msec * 1000000);

    /* A single failure can reach `max_fails`. */
    if (upstream->evaluation.watches_tries && (state != WATCHFIRE_TRIES_NORMAL || ended->has_failed == 1)) {
        upstream->has_new_tries = 1;
    }
}
