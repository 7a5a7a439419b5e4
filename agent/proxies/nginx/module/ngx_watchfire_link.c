/* Reports a successful load of the configuration, and the resolved addresses, to the agent.
 *
 * The agent does not trust the workers' user, and the master has no event loop. The master therefore
 * seals the report, and the first worker delivers it. Workers start only after a successful load.
 */

#include "ngx_watchfire.h"

void
ngx_watchfire_close_link(void *data)
{
    ngx_watchfire_t *module = data;

    watchfire_link_free(module->link);
    module->link = NULL;
}

/* Announces the addresses that the master has resolved for `upstream`. */
static ngx_int_t
announce(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    if (ngx_watchfire_lock_peers(upstream) != NGX_OK) {
        return NGX_ERROR;
    }
    const ngx_watchfire_peer_t *peers = module->peers.elts;

    module->servers.nelts = 0;
    watchfire_server *servers = ngx_array_push_n(&module->servers, module->peers.nelts);
    size_t count = 0;

    for (ngx_uint_t i = 0; servers != NULL && i < module->peers.nelts; i++) {
        if (!peers[i].resolves && peers[i].server.name.length > 0) {
            servers[count++] = peers[i].server;
        }
    }
    watchfire_name pool = {upstream->name.data, upstream->name.len};

    watchfire_link_announce(module->link, pool, servers, count);
    module->protocol->unlock(upstream);
    return servers == NULL ? NGX_ERROR : NGX_OK;
}

ngx_int_t
ngx_watchfire_record_load(ngx_watchfire_t *module, ngx_cycle_t *cycle)
{
    ngx_pool_cleanup_t *cleanup = ngx_pool_cleanup_add(cycle->pool, 0);

    if (cleanup == NULL) {
        return NGX_ERROR;
    }
    cleanup->handler = ngx_watchfire_close_link;
    cleanup->data = module;

    *ngx_snprintf((u_char *) module->name, sizeof(module->name) - 1, "nginx (%s, %V)",
                  module->protocol->name, &cycle->conf_file) = '\0';
    watchfire_lazy *table = watchfire_lazy_new((const char *) module->path.data, NULL, NULL);
    module->link = watchfire_link_new(table, "nginx", module->name, (char *) cycle->conf_file.data);
    watchfire_lazy_free(table);
    watchfire_link_report_load(module->link, module->created_ms, ngx_watchfire_wall_ms(),
                               watchfire_now_ns());
    if (!module->reports.enabled) {
        watchfire_link_describe(module->link, (char *) cycle->conf_file.data, 0,
                                "it sends no failure reports, so an origin that answers with "
                                "errors is not avoided early; add watchfire_reports");
    }

    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;

    for (ngx_uint_t i = 0; i < module->upstreams.nelts; i++) {
        if (announce(upstreams[i]) != NGX_OK) {
            return NGX_ERROR;
        }
    }

    int result = watchfire_link_seal(module->link);
    if (result != 0) {
        ngx_log_error(NGX_LOG_ERR, cycle->log, -result,
                      "watchfire: failed to record this load; run \"watchfire reload\"");
        ngx_watchfire_close_link(module);
    }
    return NGX_OK;
}
