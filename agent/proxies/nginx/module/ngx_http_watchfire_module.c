/* The module for `http` upstreams, and the status location. */

#include "ngx_watchfire.h"

#include <ngx_http.h>

extern ngx_module_t ngx_http_watchfire_module;

#define PROTOCOL(name) ngx_http_##name
#define PROTOCOL_NAME "http"
#define HAS_ZONE NGX_HTTP_UPSTREAM_ZONE
#define HAS_RESOLVE (HAS_ZONE && NGX_WATCHFIRE_HAVE_RESOLVE)
#define HAS_STICKY NGX_HTTP_UPSTREAM_STICKY
#define HAS_RESPONSES 1
#define POOL_OF(session) ((session)->pool)
typedef ngx_http_request_t session_t;
static ngx_watchfire_t *worker;

#include "ngx_watchfire_upstream.h"

static ngx_http_output_header_filter_pt next_header_filter;

static ngx_flag_t
has_response_header(const session_upstream_t *session)
{
    return session->state->header_time != (ngx_msec_t) -1;
}

static ngx_msec_t
get_response_time(const session_upstream_t *session)
{
    return session->state->header_time;
}

static ngx_msec_t
get_timeout(const session_upstream_t *session)
{
    return session->conf->read_timeout;
}

static ngx_uint_t
get_status(const session_upstream_t *session)
{
    return has_response_header(session) ? session->state->status : 0;
}

/* Returns whether the connection failed, or the server closed it without sending a response. */
static ngx_flag_t
is_unanswered(const session_upstream_t *session)
{
    const ngx_connection_t *connection = session->peer.connection;

    return session->state->connect_time == (ngx_msec_t) -1
           || (session->state->bytes_received == 0 && connection != NULL
               && !connection->read->timedout && !connection->write->timedout);
}

static ngx_flag_t
allows_further_try(const session_upstream_t *session, ngx_uint_t tries_so_far)
{
    ngx_uint_t limit = session->conf->next_upstream_tries;

    return is_unanswered(session) && (limit == 0 || tries_so_far < limit);
}

static const session_t *
get_logged_session(const ngx_log_t *log)
{
    return log->data ? ((const ngx_http_log_ctx_t *) log->data)->current_request : NULL;
}

/* Returns whether the try has a status that the upstream reports. It reads the try's state, because
 * a stale response from the cache replaces session->headers_in. */
static ngx_flag_t
has_reported_status(const hooks_t *hooks, const session_upstream_t *session)
{
    ngx_uint_t status = session->state->status;

    return status >= NGX_WATCHFIRE_STATUS_MIN && status <= NGX_WATCHFIRE_STATUS_MAX
           && hooks->upstream.report_statuses->contains[status - NGX_WATCHFIRE_STATUS_MIN];
}

/* Returns whether the server closed a keepalive connection without sending a response. A healthy
 * server does that if its idle timeout coincides with the request. */
static ngx_flag_t
is_keepalive_closed(const session_upstream_t *session)
{
    const ngx_connection_t *connection = session->peer.connection;

    return session->peer.cached && session->state->bytes_received == 0 && connection != NULL
           && !connection->read->timedout && !connection->write->timedout;
}

/* Returns whether this failure makes nginx stop using the peer for `fail_timeout`. */
static ngx_flag_t
reaches_max_fails(const hooks_t *hooks, const session_upstream_t *session)
{
    const peer_t *peer = find_peer(&hooks->upstream, &session->peer);

    return peer != NULL && !get_peers(&hooks->upstream)->single && peer->max_fails != 0
           && peer->fails + 1 >= peer->max_fails;
}

static ngx_inline outcome_t
find_outcome(const hooks_t *hooks, const session_upstream_t *session, ngx_uint_t state)
{
    if (has_response_header(session)) {
        return has_reported_status(hooks, session) ? TRY_FAILED : TRY_SUCCEEDED;
    }
    if (!(state & NGX_PEER_FAILED)) {
        return TRY_WITHOUT_OUTCOME;
    }
    /* If the server is dead, the next try on a new connection reports it. After `max_fails`,
     * however, no such try follows. */
    return !is_keepalive_closed(session) || reaches_max_fails(hooks, session) ? TRY_FAILED : TRY_WITHOUT_OUTCOME;
}

/* Counts a status that nginx passes to the client. Such a try ends only after the whole body. */
static ngx_int_t
filter_header(ngx_http_request_t *request)
{
    session_upstream_t *session = request->upstream;

    if (session != NULL && session->peer.free == free_peer && session->peer.sockaddr != NULL) {
        hooks_t *hooks = get_hooks(session->upstream);

        if (has_response_header(session)) {
            record_try(hooks, session, 0);
            open_after_failure(hooks, session, 0);
            /* No retry can follow, and the end of this try must not count it again. */
            session->peer.free = hooks->original_free_peer;
        }
    }
    return next_header_filter(request);
}

static ngx_int_t
install_hooks_and_filter(ngx_conf_t *cf)
{
    ngx_watchfire_t *module = ngx_http_conf_get_module_main_conf(cf, ngx_http_watchfire_module);

    if (install_hooks(cf) != NGX_OK
        || (module->upstreams.nelts > 0
            && ngx_watchfire_add_path_zone(cf, module, &ngx_http_watchfire_module) != NGX_OK))
    {
        return NGX_ERROR;
    }
    if (module->upstreams.nelts > 0) {
        next_header_filter = ngx_http_top_header_filter;
        ngx_http_top_header_filter = filter_header;
    }
    return NGX_OK;
}

static ngx_int_t
serve_status(ngx_http_request_t *request)
{
    if (!(request->method & (NGX_HTTP_GET | NGX_HTTP_HEAD))) {
        return NGX_HTTP_NOT_ALLOWED;
    }
    ngx_int_t result = ngx_http_discard_request_body(request);
    if (result != NGX_OK) {
        return result;
    }

    ngx_watchfire_t **stream = ngx_dlsym(RTLD_DEFAULT, "ngx_stream_watchfire_worker");
    ngx_buf_t *body = ngx_watchfire_status(request->pool, worker, stream ? *stream : NULL);
    if (body == NULL) {
        return NGX_HTTP_INTERNAL_SERVER_ERROR;
    }
    body->last_buf = request == request->main;
    body->last_in_chain = 1;

    request->headers_out.status = NGX_HTTP_OK;
    request->headers_out.content_length_n = body->last - body->pos;
    ngx_str_set(&request->headers_out.content_type, "application/json");
    request->headers_out.content_type_len = request->headers_out.content_type.len;
    result = ngx_http_send_header(request);
    if (result == NGX_ERROR || result > NGX_OK || request->header_only) {
        return result;
    }
    ngx_chain_t chain = {body, NULL};
    return ngx_http_output_filter(request, &chain);
}

static char *
enable_status(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_http_core_loc_conf_t *location =
        ngx_http_conf_get_module_loc_conf(cf, ngx_http_core_module);

    (void) cmd;
    (void) conf;
    location->handler = serve_status;
    return NGX_CONF_OK;
}

static ngx_command_t commands[] = {
    {ngx_string("watchfire_table"), NGX_HTTP_MAIN_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_set_table, NGX_HTTP_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire"), NGX_HTTP_MAIN_CONF | NGX_CONF_ANY,
     ngx_watchfire_enable_all, NGX_HTTP_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire"), NGX_HTTP_UPS_CONF | NGX_CONF_ANY,
     ngx_watchfire_enable, NGX_HTTP_SRV_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_origin"), NGX_HTTP_UPS_CONF | NGX_CONF_TAKE2,
     ngx_watchfire_set_origin, NGX_HTTP_SRV_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_reports"), NGX_HTTP_MAIN_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_set_reports, NGX_HTTP_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_reports"), NGX_HTTP_UPS_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_disable_reports, NGX_HTTP_SRV_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_report_statuses"), NGX_HTTP_MAIN_CONF | NGX_CONF_1MORE,
     ngx_watchfire_set_statuses, NGX_HTTP_MAIN_CONF_OFFSET,
     offsetof(ngx_watchfire_t, reports.statuses), NULL},
    {ngx_string("watchfire_report_statuses"), NGX_HTTP_UPS_CONF | NGX_CONF_1MORE,
     ngx_watchfire_set_statuses, NGX_HTTP_SRV_CONF_OFFSET,
     offsetof(ngx_watchfire_upstream_t, report_statuses), NULL},
    {ngx_string("watchfire_status"), NGX_HTTP_LOC_CONF | NGX_CONF_NOARGS,
     enable_status, 0, 0, NULL},
    ngx_null_command,
};

static ngx_http_module_t context = {
    .postconfiguration = install_hooks_and_filter,
    .create_main_conf = create_main_conf,
    .create_srv_conf = create_srv_conf,
};

ngx_module_t ngx_http_watchfire_module = {
    NGX_MODULE_V1,
    &context,
    commands,
    NGX_HTTP_MODULE,
    NULL, /* init_master */
    init_module,
    init_process,
    NULL, /* init_thread */
    NULL, /* exit_thread */
    exit_process,
    NULL, /* exit_master */
    NGX_MODULE_V1_PADDING,
};
