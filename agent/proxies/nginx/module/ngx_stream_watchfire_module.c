/* The module for `stream` upstreams. */

#include "ngx_watchfire.h"

#include <ngx_stream.h>

extern ngx_module_t ngx_stream_watchfire_module;

ngx_watchfire_t *ngx_stream_watchfire_worker;

#define PROTOCOL(name) ngx_stream_##name
#define PROTOCOL_NAME "stream"
#define HAS_ZONE NGX_STREAM_UPSTREAM_ZONE
#define HAS_RESOLVE (HAS_ZONE && NGX_WATCHFIRE_HAVE_RESOLVE)
#define HAS_STICKY 0
#define HAS_RESPONSES 0
#define worker ngx_stream_watchfire_worker
#define POOL_OF(session) ((session)->connection->pool)
typedef ngx_stream_session_t session_t;

#include "ngx_watchfire_upstream.h"

static ngx_inline outcome_t
find_outcome(const hooks_t *hooks, const session_upstream_t *session, ngx_uint_t state)
{
    (void) hooks;
    if (state & NGX_PEER_FAILED) {
        return TRY_FAILED;
    }
    return session->connected ? TRY_SUCCEEDED : TRY_WITHOUT_OUTCOME;
}

static ngx_msec_t
get_response_time(const session_upstream_t *session)
{
    return session->state->connect_time;
}

static ngx_msec_t
get_timeout(const session_upstream_t *session)
{
    (void) session;
    return 0;
}

static ngx_uint_t
get_status(const session_upstream_t *session)
{
    (void) session;
    return 0;
}

/* A session begins with its tries for the refusing peers, within `proxy_next_upstream_tries`. */
static ngx_flag_t
allows_further_try(const session_upstream_t *session, ngx_uint_t tries_so_far)
{
    (void) session, (void) tries_so_far;
    return 0;
}

static const session_t *
get_logged_session(const ngx_log_t *log)
{
    return log->data;
}

static ngx_command_t commands[] = {
    {ngx_string("watchfire_table"), NGX_STREAM_MAIN_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_set_table, NGX_STREAM_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire"), NGX_STREAM_MAIN_CONF | NGX_CONF_ANY,
     ngx_watchfire_enable_all, NGX_STREAM_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire"), NGX_STREAM_UPS_CONF | NGX_CONF_ANY,
     ngx_watchfire_enable, NGX_STREAM_SRV_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_origin"), NGX_STREAM_UPS_CONF | NGX_CONF_TAKE2,
     ngx_watchfire_set_origin, NGX_STREAM_SRV_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_reports"), NGX_STREAM_MAIN_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_set_reports, NGX_STREAM_MAIN_CONF_OFFSET, 0, NULL},
    {ngx_string("watchfire_reports"), NGX_STREAM_UPS_CONF | NGX_CONF_TAKE1,
     ngx_watchfire_disable_reports, NGX_STREAM_SRV_CONF_OFFSET, 0, NULL},
    ngx_null_command,
};

static ngx_stream_module_t context = {
    .postconfiguration = install_hooks,
    .create_main_conf = create_main_conf,
    .create_srv_conf = create_srv_conf,
};

ngx_module_t ngx_stream_watchfire_module = {
    NGX_MODULE_V1,
    &context,
    commands,
    NGX_STREAM_MODULE,
    NULL, /* init_master */
    init_module,
    init_process,
    NULL, /* init_thread */
    NULL, /* exit_thread */
    exit_process,
    NULL, /* exit_master */
    NGX_MODULE_V1_PADDING,
};
