/* The hooks into nginx's upstream module.
 *
 * The http and stream upstream modules have the same structure but distinct types, so each
 * Watchfire module includes this file once, after it has defined:
 *
 *   PROTOCOL(name)  nginx's identifier ngx_http_name or ngx_stream_name
 *   PROTOCOL_NAME   "http" or "stream"
 *   HAS_ZONE        whether nginx supports `zone`
 *   HAS_RESOLVE     whether nginx supports `server ... resolve`
 *   HAS_STICKY      whether nginx supports sticky sessions and `server ... drain`
 *   HAS_RESPONSES   whether a try can end with a response
 *   session_t       the type of a request or session
 *   POOL_OF(session) its memory pool
 *   worker          a pointer that receives the module's state in a worker
 *
 * After the inclusion, each module defines the functions that this file only declares.
 */

typedef PROTOCOL(upstream_srv_conf_t) upstream_conf_t;
typedef PROTOCOL(upstream_rr_peers_t) peers_t;
typedef PROTOCOL(upstream_rr_peer_t) peer_t;
typedef PROTOCOL(upstream_t) session_upstream_t;

typedef struct {
    /* This member is first, because the directive handlers receive a pointer to the struct. */
    ngx_watchfire_upstream_t upstream;
    PROTOCOL(upstream_init_peer_pt) original_init_peer;
    ngx_event_get_peer_pt original_get_peer;
    ngx_event_free_peer_pt original_free_peer;
} hooks_t;

/* A try has no outcome if the client aborts it, for example. */
typedef enum { TRY_WITHOUT_OUTCOME = -1, TRY_SUCCEEDED, TRY_FAILED } outcome_t;

/* Returns the outcome of the try that nginx ends with `state`. */
static ngx_inline outcome_t find_outcome(const hooks_t *hooks, const session_upstream_t *session,
                                         ngx_uint_t state);

/* Returns the time in which the server has responded, or -1 if it has not. */
static ngx_msec_t get_response_time(const session_upstream_t *session);

/* Returns the limit on that time, or 0 if it is unknown. */
static ngx_msec_t get_timeout(const session_upstream_t *session);

/* Returns the status with which the server has responded to the try, or 0. */
static ngx_uint_t get_status(const session_upstream_t *session);

/* Returns whether the failed try may be followed by one that the request did not begin with. */
static ngx_flag_t allows_further_try(const session_upstream_t *session, ngx_uint_t tries_so_far);

/* Returns the request or session that `log` currently describes, or NULL. */
static const session_t *get_logged_session(const ngx_log_t *log);

static hooks_t *
get_hooks(const upstream_conf_t *conf)
{
    return conf->srv_conf[PROTOCOL(watchfire_module).ctx_index];
}

/* Returns the primary peers. The result must not be cached, because a zone moves the list. */
static peers_t *
get_peers(const ngx_watchfire_upstream_t *upstream)
{
    return ((const upstream_conf_t *) upstream->conf)->peer.data;
}

/* Locks both lists. nginx never waits for the primary list while it holds the backup list. */
static void
lock_peers(ngx_watchfire_upstream_t *upstream)
{
    for (peers_t *peers = get_peers(upstream); peers != NULL; peers = peers->next) {
        PROTOCOL(upstream_rr_peers_wlock)(peers);
    }
}

static void
unlock_peers(ngx_watchfire_upstream_t *upstream)
{
    for (peers_t *peers = get_peers(upstream); peers != NULL; peers = peers->next) {
        PROTOCOL(upstream_rr_peers_unlock)(peers);
    }
}

/* Returns the first argument of the `server` directive that defined `peer`. */
static const ngx_str_t *
get_written_name(const peer_t *peer)
{
#if HAS_RESOLVE
    /* With `service=`, peer->server is the target of the SRV record. */
    if (peer->host != NULL) {
        return &peer->host->peer->server;
    }
#endif
    return &peer->server;
}

/* Returns whether nginx skips `peer` because of `max_fails`. */
static ngx_flag_t
has_failed(const peer_t *peer)
{
    return peer->max_fails != 0 && peer->fails >= peer->max_fails
           && ngx_time() - peer->checked <= peer->fail_timeout;
}

static ngx_flag_t
is_full(const peer_t *peer)
{
    return peer->max_conns != 0 && peer->conns >= peer->max_conns;
}

static ngx_int_t
add_peers(ngx_watchfire_upstream_t *upstream)
{
    peers_t *primary = get_peers(upstream);

    for (peers_t *peers = primary; peers != NULL; peers = peers->next) {
        for (peer_t *peer = peers->peer; peer != NULL; peer = peer->next) {
            ngx_watchfire_peer_t *added =
                ngx_watchfire_add_peer(upstream, get_written_name(peer), &peer->name);

            if (added == NULL) {
                return NGX_ERROR;
            }
            added->sockaddr = peer->sockaddr;
            added->down = &peer->down;
#if NGX_WATCHFIRE_HAVE_TRIES
            added->tries = &peers->tries;
#else
            added->tries = &upstream->marks->added_tries;
#endif
#if HAS_STICKY
            /* Only the commercial nginx uses this field, for its slow start. */
            added->drain_owner = &peer->start_time;
#else
            added->drain_owner = NULL;
#endif
            added->weight = (uint32_t) peer->weight;
            added->has_failed = has_failed(peer);
            added->is_full = is_full(peer);
            added->backup = peers != primary;
#if HAS_RESOLVE
            added->resolves = peer->host != NULL;
#else
            added->resolves = 0;
#endif
        }
    }
    return NGX_OK;
}

/* Returns the peer of a try, or NULL if it is not in the lists. nginx does not free a peer before
 * its tries have ended, even if `resolve` removes it. */
static const peer_t *
find_peer(const ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection)
{
    const peer_t *peer = NULL;

    for (peers_t *peers = get_peers(upstream); peers != NULL && peer == NULL; peers = peers->next) {
        PROTOCOL(upstream_rr_peers_rlock)(peers);
        peer = peers->peer;
        while (peer != NULL && peer->sockaddr != connection->sockaddr) {
            peer = peer->next;
        }
        PROTOCOL(upstream_rr_peers_unlock)(peers);
    }
    return peer;
}

static ngx_int_t
describe_peer(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
              watchfire_server *server)
{
    const peer_t *peer = find_peer(upstream, connection);

    if (peer == NULL) {
        return NGX_DECLINED;
    }
    *server = ngx_watchfire_describe(upstream, get_written_name(peer), &peer->name);
    return NGX_OK;
}

static const ngx_watchfire_protocol_t protocol = {
    PROTOCOL_NAME, HAS_RESPONSES, lock_peers, unlock_peers, add_peers, describe_peer,
};

static const session_upstream_t *
get_session(const ngx_peer_connection_t *connection)
{
    return (const void *) ((const u_char *) connection - offsetof(session_upstream_t, peer));
}

#include "ngx_watchfire_layout.h"
#include "ngx_watchfire_selection.h"

/* Ends the Down verdicts of a stale table if the try has failed. */
static void
open_after_failure(hooks_t *hooks, const session_upstream_t *session, ngx_uint_t state)
{
    if (hooks->upstream.evaluation.awaits_failure
        && watchfire_ends_stale_verdicts((state & NGX_PEER_FAILED) != 0, (uint16_t) get_status(session))) {
        ngx_watchfire_open_upstream(&hooks->upstream);
    }
}

static void
record_status(hooks_t *hooks, const session_upstream_t *session)
{
    ngx_watchfire_upstream_t *upstream = &hooks->upstream;
    watchfire_server server;

    if (upstream->evaluation.needs_statuses && get_status(session) != 0
        && describe_peer(upstream, &session->peer, &server) == NGX_OK
        && watchfire_record_status(&upstream->module->paths, &server, (uint16_t) get_status(session)))
    {
        upstream->marked_table_version = 0;
    }
}

static ngx_inline void
record_try(hooks_t *hooks, const session_upstream_t *session, ngx_uint_t state)
{
    ngx_msec_t response_time = get_response_time(session);
    const ngx_watchfire_try_t ended = {
        .has_failed = find_outcome(hooks, session, state),
        .is_connect_failure = session->state->connect_time == (ngx_msec_t) -1,
        .duration = response_time != (ngx_msec_t) -1 ? response_time : ngx_current_msec - session->start_time,
        .timeout = get_timeout(session),
    };

    ngx_watchfire_record_try(&hooks->upstream, &session->peer, &ended);
    record_status(hooks, session);
}

/* Ends one try. nginx calls this before it starts a retry. */
static void
free_peer(ngx_peer_connection_t *connection, void *data, ngx_uint_t state)
{
    const session_upstream_t *session = get_session(connection);
    hooks_t *hooks = get_hooks(session->upstream);

    record_try(hooks, session, state);

    /* The balancing method can free the peer, so this must be decided first. */
    ngx_flag_t adds_try = needs_further_try(connection, state);

    hooks->original_free_peer(connection, data, state);
    connection->tries = ngx_max(connection->tries, (ngx_uint_t) adds_try);
    open_after_failure(hooks, session, state);
}

/* Marks the peers before the balancing method counts the tries of a new request. */
static ngx_int_t
init_peer(session_t *session, upstream_conf_t *conf)
{
    hooks_t *hooks = get_hooks(conf);

    ngx_watchfire_update(&hooks->upstream);
    ngx_int_t result = hooks->original_init_peer(session, conf);
    ngx_peer_connection_t *connection = &session->upstream->peer;

    if (result != NGX_OK || session->upstream->upstream != conf) {
        return result;
    }
#if !NGX_WATCHFIRE_HAVE_TRIES
    connection->tries = ngx_max((ngx_int_t) (connection->tries + hooks->upstream.marks->added_tries), 1);
#endif
    if (hooks->original_get_peer == NULL) {
        hooks->original_get_peer = connection->get;
        hooks->original_free_peer = connection->free;
    }
    /* nginx's own methods use one function for all requests; a third-party method may not. */
    if (connection->get == hooks->original_get_peer) {
        connection->get = get_peer;
    }
    if (connection->free != NULL && connection->free == hooks->original_free_peer) {
        connection->free = free_peer;
    }
    return NGX_OK;
}

static void *
create_main_conf(ngx_conf_t *cf)
{
    return ngx_watchfire_create(cf, &protocol);
}

static void *
create_srv_conf(ngx_conf_t *cf)
{
    hooks_t *hooks = ngx_pcalloc(cf->pool, sizeof(hooks_t));

    /* The arguments are those of the block's own directive. nginx names an upstream after its first
     * mention instead, which can be a `proxy_pass` in another letter case. */
    if (hooks != NULL && cf->args->nelts == 2) {
        hooks->upstream.name = ((const ngx_str_t *) cf->args->elts)[1];
    }
    return hooks;
}

/* Wraps the enabled upstreams. This runs after every balancing method and `keepalive` have
 * installed their hooks, so the position of the `watchfire` directive does not matter. */
static ngx_int_t
install_hooks(ngx_conf_t *cf)
{
    ngx_watchfire_t *module = PROTOCOL(conf_get_module_main_conf)(cf, PROTOCOL(watchfire_module));
    PROTOCOL(upstream_main_conf_t) *all =
        PROTOCOL(conf_get_module_main_conf)(cf, PROTOCOL(upstream_module));
    upstream_conf_t **confs = all->upstreams.elts;
    ngx_uint_t peer_count = 0;
    ngx_int_t layout = verify_layout(cf, &all->upstreams);

    if (layout != NGX_OK) {
        return layout == NGX_DECLINED ? ngx_watchfire_disable(cf, module) : NGX_ERROR;
    }
    /* The workers write to the hooks. If those stayed between nginx's own configuration, the kernel
     * would copy one page per upstream and worker. */
    hooks_t *packed = ngx_palloc(cf->pool, all->upstreams.nelts * sizeof(hooks_t));

    if (packed == NULL) {
        return NGX_ERROR;
    }
    for (ngx_uint_t i = 0; i < all->upstreams.nelts; i++) {
        upstream_conf_t *conf = confs[i];
        /* `proxy_pass ADDRESS` creates an upstream that has no configuration. */
        hooks_t *hooks = conf->srv_conf ? get_hooks(conf) : NULL;

        if (hooks == NULL) {
            continue;
        }
        if (!hooks->upstream.is_set) {
            hooks->upstream.enabled = module->defaults.enabled;
            hooks->upstream.rule = module->defaults.rule;
        }
        if (!hooks->upstream.enabled && ngx_watchfire_find_dependent(&hooks->upstream) == NULL) {
            continue;
        }
        *packed = *hooks;
        conf->srv_conf[PROTOCOL(watchfire_module).ctx_index] = hooks = packed++;
        hooks->upstream.conf = conf;

        /* Only nginx's own peer list has this pointer at this offset. */
        const peers_t *peers = conf->peer.data;
        if (peers == NULL || peers->name != &conf->host) {
            ngx_uint_t level = hooks->upstream.is_set ? NGX_LOG_EMERG : NGX_LOG_ERR;

            ngx_log_error(level, cf->log, 0,
                          "\"watchfire\" does not support the third-party balancing method of "
                          "upstream \"%V\" in %s:%ui; use one of nginx's own methods, or set "
                          "\"watchfire off;\" in the upstream",
                          &conf->host, conf->file_name, conf->line);
            if (hooks->upstream.is_set) {
                return NGX_ERROR;
            }
            continue;
        }
        if (ngx_watchfire_add_upstream(cf, module, &hooks->upstream, conf->servers) != NGX_OK) {
            return NGX_ERROR;
        }
#if HAS_ZONE
        hooks->upstream.has_zone = conf->shm_zone != NULL;
#endif
        peer_count += peers->number + (peers->next ? peers->next->number : 0);
        hooks->original_init_peer = conf->peer.init;
        conf->peer.init = init_peer;
    }
    if (ngx_watchfire_allocate_marks(cf, module) != NGX_OK
        || (module->upstreams.nelts > 0 && ngx_watchfire_allocate_outcomes(cf, module, peer_count) != NGX_OK))
    {
        return NGX_ERROR;
    }
    if (module->reports.enabled) {
        ngx_str_t zone = ngx_string("watchfire_reports_" PROTOCOL_NAME);

        return ngx_watchfire_add_report_zone(cf, module, &zone, &PROTOCOL(watchfire_module));
    }
    return NGX_OK;
}

static ngx_int_t
init_module(ngx_cycle_t *cycle)
{
    ngx_watchfire_t *module =
        PROTOCOL(cycle_get_module_main_conf)(cycle, PROTOCOL(watchfire_module));

    if (module == NULL || module->upstreams.nelts == 0 || ngx_test_config) {
        return NGX_OK;
    }
#if HAS_RESOLVE
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;

    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        if (get_peers(upstreams[i])->config != NULL) {
            upstreams[i]->peers_version = get_peers(upstreams[i])->config;
        }
    }
#endif
    if (ngx_watchfire_create_tracker(module, cycle) != NGX_OK) {
        return NGX_ERROR;
    }
    return ngx_watchfire_record_load(module, cycle);
}

static ngx_int_t
init_process(ngx_cycle_t *cycle)
{
    ngx_watchfire_t *module =
        PROTOCOL(cycle_get_module_main_conf)(cycle, PROTOCOL(watchfire_module));

    if (module == NULL || (module->upstreams.nelts == 0 && !module->is_foreign)
        || (ngx_process != NGX_PROCESS_WORKER && ngx_process != NGX_PROCESS_SINGLE))
    {
        return NGX_OK;
    }
    worker = module;
    ngx_watchfire_start(module, cycle);
    return NGX_OK;
}

static void
exit_process(ngx_cycle_t *cycle)
{
    (void) cycle;
    if (worker != NULL) {
        watchfire_lazy_free(worker->lazy);
        worker->lazy = NULL;
        worker->table = NULL;
        watchfire_reporter_close(worker->reports.reporter);
        worker->reports.reporter = NULL;
    }
}
