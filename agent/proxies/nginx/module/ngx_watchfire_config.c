/* The directives that the http and stream modules share. */

#include "ngx_watchfire.h"

#define DEFAULT_TABLE "/run/watchfire/table"
#define DEFAULT_AT_LEAST 1
#define INITIAL_ELEMENTS 16
#define SOCKET_PATH_BYTES sizeof(((struct sockaddr_un *) NULL)->sun_path)

static const ngx_watchfire_statuses_t default_statuses = {{
    [502 - NGX_WATCHFIRE_STATUS_MIN] = 1,
    [503 - NGX_WATCHFIRE_STATUS_MIN] = 1,
    [504 - NGX_WATCHFIRE_STATUS_MIN] = 1,
}};

ngx_watchfire_t *
ngx_watchfire_create(ngx_conf_t *cf, const ngx_watchfire_protocol_t *protocol)
{
    ngx_pool_t *pool = cf->pool;
    ngx_uint_t n = INITIAL_ELEMENTS;
    ngx_watchfire_t *module = ngx_pcalloc(pool, sizeof(ngx_watchfire_t));

    if (module == NULL
        || ngx_array_init(&module->upstreams, pool, n, sizeof(void *)) != NGX_OK
        || ngx_array_init(&module->peers, pool, n, sizeof(ngx_watchfire_peer_t)) != NGX_OK
        || ngx_array_init(&module->servers, pool, n, sizeof(watchfire_server)) != NGX_OK
        || ngx_array_init(&module->members, pool, n, sizeof(watchfire_member)) != NGX_OK
        || ngx_array_init(&module->lifted, pool, n, sizeof(ngx_uint_t *)) != NGX_OK)
    {
        return NULL;
    }
    module->protocol = protocol;
    module->created_ms = ngx_watchfire_wall_ms();
    return module;
}

char *
ngx_watchfire_set_table(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_watchfire_t *module = conf;
    const ngx_str_t *args = cf->args->elts;

    (void) cmd;
    if (module->path.data != NULL) {
        return "is duplicate";
    }
    if (args[1].len == 0) {
        return "has an empty path; specify the agent's table.path";
    }
    module->path = args[1];
    if (ngx_conf_full_name(cf->cycle, &module->path, 0) != NGX_OK) {
        return NGX_CONF_ERROR;
    }
    return NGX_CONF_OK;
}

/* Returns N if `arg` is `prefix` followed by a number N, and NGX_ERROR otherwise. */
static ngx_int_t
parse_number(const ngx_str_t *arg, const char *prefix)
{
    size_t length = ngx_strlen(prefix);

    if (ngx_strncmp(arg->data, prefix, length) != 0) {
        return NGX_ERROR;
    }
    return ngx_atoi(arg->data + length, arg->len - length);
}

char *
ngx_watchfire_enable(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_watchfire_upstream_t *upstream = conf;
    const ngx_str_t *args = cf->args->elts;

    (void) cmd;
    if (upstream->is_set) {
        return "is duplicate";
    }
    upstream->is_set = 1;
    if (cf->args->nelts == 2 && ngx_strcmp(args[1].data, "off") == 0) {
        return NGX_CONF_OK;
    }
    upstream->enabled = 1;
    upstream->rule.at_least = DEFAULT_AT_LEAST;
    upstream->rule.when_stale = WATCHFIRE_LAST_RESORT;

    for (ngx_uint_t i = 1; i < cf->args->nelts; i++) {
        ngx_int_t at_least = parse_number(&args[i], "at_least=");
        ngx_int_t share_percent = parse_number(&args[i], "share_percent=");

        if (at_least >= 0 && (ngx_uint_t) at_least <= NGX_MAX_UINT32_VALUE) {
            upstream->rule.at_least = (uint32_t) at_least;
        } else if (share_percent >= 0 && share_percent <= 100) {
            upstream->rule.share_percent = (uint8_t) share_percent;
        } else if (ngx_strcmp(args[i].data, "when_stale=static") == 0) {
            upstream->rule.when_stale = WATCHFIRE_STATIC;
        } else if (ngx_strcmp(args[i].data, "when_stale=open") == 0) {
            upstream->rule.when_stale = WATCHFIRE_OPEN;
        } else if (ngx_strcmp(args[i].data, "when_stale=last_resort") == 0) {
            upstream->rule.when_stale = WATCHFIRE_LAST_RESORT;
        } else {
            ngx_conf_log_error(NGX_LOG_EMERG, cf, 0,
                               "invalid parameter \"%V\"; \"watchfire\" accepts at_least=NUMBER, "
                               "share_percent=0..100 and when_stale=static|open|last_resort, or "
                               "only \"off\"",
                               &args[i]);
            return NGX_CONF_ERROR;
        }
    }
    return NGX_CONF_OK;
}

char *
ngx_watchfire_enable_all(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    return ngx_watchfire_enable(cf, cmd, &((ngx_watchfire_t *) conf)->defaults);
}

char *
ngx_watchfire_set_origin(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_watchfire_upstream_t *upstream = conf;
    const ngx_str_t *args = cf->args->elts;

    (void) cmd;
    if (args[2].len == 0 || args[2].len > WATCHFIRE_NAME_BYTES) {
        ngx_conf_log_error(NGX_LOG_EMERG, cf, 0,
                           "invalid origin name for server \"%V\"; a name has 1 to %d bytes",
                           &args[1], WATCHFIRE_NAME_BYTES);
        return NGX_CONF_ERROR;
    }
    if (upstream->origins == NULL) {
        upstream->origins =
            ngx_array_create(cf->pool, INITIAL_ELEMENTS, sizeof(ngx_watchfire_origin_t));
    }
    ngx_watchfire_origin_t *origin = upstream->origins ? ngx_array_push(upstream->origins) : NULL;
    if (origin == NULL) {
        return NGX_CONF_ERROR;
    }
    *origin = (ngx_watchfire_origin_t) {.server = args[1], .origin = args[2]};
    return NGX_CONF_OK;
}

char *
ngx_watchfire_set_reports(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_watchfire_reports_t *reports = &((ngx_watchfire_t *) conf)->reports;
    ngx_str_t path = ((const ngx_str_t *) cf->args->elts)[1];

    (void) cmd;
    if (reports->is_set) {
        return "is duplicate";
    }
    reports->is_set = 1;
    if (ngx_strcmp(path.data, "off") == 0) {
        return NGX_CONF_OK;
    }
    if (path.len == 0 || ngx_strcmp(path.data, "on") == 0
        || ngx_strncmp(path.data, "unix:", sizeof("unix:") - 1) == 0)
    {
        return "needs a plain path; specify the agent's reports.socket, or \"off\"";
    }
    if (ngx_conf_full_name(cf->cycle, &path, 0) != NGX_OK) {
        return NGX_CONF_ERROR;
    }
    if (path.len >= SOCKET_PATH_BYTES) {
        ngx_conf_log_error(NGX_LOG_EMERG, cf, 0,
                           "the path \"%V\" is too long for a socket; use at most %uz bytes", &path,
                           SOCKET_PATH_BYTES - 1);
        return NGX_CONF_ERROR;
    }
    reports->path = (const char *) path.data;
    reports->enabled = 1;
    return NGX_CONF_OK;
}

char *
ngx_watchfire_disable_reports(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    ngx_watchfire_upstream_t *upstream = conf;
    const ngx_str_t *args = cf->args->elts;

    (void) cmd;
    if (upstream->reports_off) {
        return "is duplicate";
    }
    if (ngx_strcmp(args[1].data, "off") != 0) {
        return "accepts only \"off\" in an upstream; set the path in the enclosing block";
    }
    upstream->reports_off = 1;
    return NGX_CONF_OK;
}

/* Adds a status such as "503", or a range such as "500-599", to `statuses`. */
static ngx_int_t
add_statuses(ngx_watchfire_statuses_t *statuses, const ngx_str_t *arg)
{
    u_char *end = arg->data + arg->len;
    u_char *dash = ngx_strlchr(arg->data, end, '-');
    ngx_int_t first = ngx_atoi(arg->data, (size_t) ((dash ? dash : end) - arg->data));
    ngx_int_t last = dash ? ngx_atoi(dash + 1, (size_t) (end - dash - 1)) : first;

    if (first < NGX_WATCHFIRE_STATUS_MIN || last < first || last > NGX_WATCHFIRE_STATUS_MAX) {
        return NGX_ERROR;
    }
    for (ngx_int_t status = first; status <= last; status++) {
        statuses->contains[status - NGX_WATCHFIRE_STATUS_MIN] = 1;
    }
    return NGX_OK;
}

char *
ngx_watchfire_set_statuses(ngx_conf_t *cf, ngx_command_t *cmd, void *conf)
{
    const ngx_watchfire_statuses_t **field = (void *) ((u_char *) conf + cmd->offset);
    const ngx_str_t *args = cf->args->elts;

    if (*field != NULL) {
        return "is duplicate";
    }
    ngx_watchfire_statuses_t *statuses = ngx_pcalloc(cf->pool, sizeof(ngx_watchfire_statuses_t));
    if (statuses == NULL) {
        return NGX_CONF_ERROR;
    }
    *field = statuses;
    if (cf->args->nelts == 2 && ngx_strcmp(args[1].data, "none") == 0) {
        return NGX_CONF_OK;
    }
    for (ngx_uint_t i = 1; i < cf->args->nelts; i++) {
        if (add_statuses(statuses, &args[i]) != NGX_OK) {
            ngx_conf_log_error(NGX_LOG_EMERG, cf, 0,
                               "invalid status \"%V\"; \"watchfire_report_statuses\" accepts "
                               "statuses from %d to %d, ranges such as 500-504, or only \"none\"",
                               &args[i], NGX_WATCHFIRE_STATUS_MIN, NGX_WATCHFIRE_STATUS_MAX);
            return NGX_CONF_ERROR;
        }
    }
    return NGX_CONF_OK;
}

const char *
ngx_watchfire_find_dependent(const ngx_watchfire_upstream_t *upstream)
{
    if (upstream->origins != NULL) {
        return "watchfire_origin";
    }
    return upstream->report_statuses != NULL ? "watchfire_report_statuses" : NULL;
}

static int
compare_servers(const void *left, const void *right)
{
    const ngx_str_t *a = &((const ngx_watchfire_origin_t *) left)->server;
    const ngx_str_t *b = &((const ngx_watchfire_origin_t *) right)->server;

    return (int) ngx_memn2cmp(a->data, b->data, a->len, b->len);
}

ngx_watchfire_origin_t *
ngx_watchfire_find_origin(const ngx_watchfire_upstream_t *upstream, const ngx_str_t *server)
{
    const ngx_array_t *origins = upstream->origins;

    if (origins == NULL) {
        return NULL;
    }
    ngx_watchfire_origin_t key = {.server = *server};
    return bsearch(&key, origins->elts, origins->nelts, origins->size, compare_servers);
}

/* Sorts the `watchfire_origin` directives, and verifies that each names a different server. */
static ngx_int_t
validate_origins(ngx_conf_t *cf, ngx_watchfire_upstream_t *upstream, const ngx_array_t *servers)
{
    ngx_watchfire_origin_t *origins = upstream->origins->elts;
    ngx_uint_t count = upstream->origins->nelts;

    ngx_qsort(origins, count, sizeof(ngx_watchfire_origin_t), compare_servers);
    for (ngx_uint_t i = 1; i < count; i++) {
        if (compare_servers(&origins[i - 1], &origins[i]) == 0) {
            ngx_log_error(NGX_LOG_EMERG, cf->log, 0,
                          "upstream \"%V\" has more than one \"watchfire_origin\" for server "
                          "\"%V\"; keep only one",
                          &upstream->name, &origins[i].server);
            return NGX_ERROR;
        }
    }
    for (ngx_uint_t i = 0; i < servers->nelts; i++) {
        const void *name = (const u_char *) servers->elts + i * servers->size;
        ngx_watchfire_origin_t *origin = ngx_watchfire_find_origin(upstream, name);

        if (origin != NULL) {
            origin->is_used = 1;
        }
    }
    for (ngx_uint_t i = 0; i < count; i++) {
        if (!origins[i].is_used) {
            ngx_log_error(NGX_LOG_EMERG, cf->log, 0,
                          "upstream \"%V\" has no server \"%V\"; in \"watchfire_origin\", write "
                          "the server exactly as in its \"server\" directive",
                          &upstream->name, &origins[i].server);
            return NGX_ERROR;
        }
    }
    return NGX_OK;
}

ngx_int_t
ngx_watchfire_add_upstream(ngx_conf_t *cf, ngx_watchfire_t *module,
                           ngx_watchfire_upstream_t *upstream, const ngx_array_t *servers)
{
    static const ngx_uint_t constant_peers_version = 0;

    if (!upstream->enabled) {
        ngx_log_error(NGX_LOG_EMERG, cf->log, 0,
                      "\"%s\" has no effect in upstream \"%V\"; add \"watchfire;\" to the upstream",
                      ngx_watchfire_find_dependent(upstream), &upstream->name);
        return NGX_ERROR;
    }
    if (upstream->origins != NULL && validate_origins(cf, upstream, servers) != NGX_OK) {
        return NGX_ERROR;
    }
    ngx_watchfire_upstream_t **element = ngx_array_push(&module->upstreams);
    if (element == NULL) {
        return NGX_ERROR;
    }
    *element = upstream;
    upstream->module = module;
    upstream->peers_version = &constant_peers_version;
    if (upstream->report_statuses == NULL) {
        upstream->report_statuses =
            module->reports.statuses ? module->reports.statuses : &default_statuses;
    }
    if (module->path.data == NULL) {
        ngx_str_set(&module->path, DEFAULT_TABLE);
    }
    return NGX_OK;
}

/* An error would keep nginx from starting after its upgrade. */
ngx_int_t
ngx_watchfire_disable(ngx_conf_t *cf, ngx_watchfire_t *module)
{
    ngx_log_error(NGX_LOG_ERR, cf->log, 0, "watchfire (%s): " NGX_WATCHFIRE_FOREIGN,
                  module->protocol->name);
    ngx_sprintf((u_char *) module->name, "nginx (%s)%Z", module->protocol->name);
    if (module->path.data == NULL) {
        ngx_str_set(&module->path, DEFAULT_TABLE);
    }
    module->is_foreign = 1;
    module->reports.enabled = 0;
    return NGX_OK;
}

static void
unmap(void *data)
{
    ngx_shm_t *mapping = data;

    /* The log of the previous cycle, which allocated the mapping, no longer exists. */
    mapping->log = ngx_cycle->log;
    ngx_shm_free(mapping);
}

/* The mapping needs no space in the operator's zones. Like those, it lasts for one configuration. */
void *
ngx_watchfire_allocate_shared(ngx_conf_t *cf, size_t size)
{
    ngx_pool_cleanup_t *cleanup = ngx_pool_cleanup_add(cf->pool, sizeof(ngx_shm_t));

    if (cleanup == NULL) {
        return NULL;
    }
    ngx_shm_t *mapping = cleanup->data;

    *mapping = (ngx_shm_t) {.size = size, .log = cf->log};
    if (ngx_shm_alloc(mapping) != NGX_OK) {
        return NULL;
    }
    cleanup->handler = unmap;
    return mapping->addr;
}

ngx_int_t
ngx_watchfire_allocate_marks(ngx_conf_t *cf, ngx_watchfire_t *module)
{
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;
    ngx_uint_t count = module->upstreams.nelts;

    if (count == 0) {
        return NGX_OK;
    }
    ngx_watchfire_marks_t *per_worker = ngx_pcalloc(cf->pool, count * sizeof(*per_worker));
    ngx_watchfire_marks_t *shared = ngx_watchfire_allocate_shared(cf, count * sizeof(*shared));

    if (per_worker == NULL || shared == NULL) {
        return NGX_ERROR;
    }
    for (ngx_uint_t i = 0; i < count; i++) {
        upstreams[i]->marks = upstreams[i]->has_zone ? &shared[i] : &per_worker[i];
        upstreams[i]->latest_return = &shared[i].latest_return;
    }
    return NGX_OK;
}
