/* Applies the reader library's decisions to nginx's peers. */

#include "ngx_watchfire.h"

static watchfire_name
to_name(const ngx_str_t *text)
{
    return (watchfire_name) {text->data, text->len};
}

watchfire_server
ngx_watchfire_describe(const ngx_watchfire_upstream_t *upstream, const ngx_str_t *name,
                       const ngx_str_t *address)
{
    const ngx_watchfire_origin_t *origin = ngx_watchfire_find_origin(upstream, name);

    return (watchfire_server) {
        .pool = to_name(&upstream->name),
        .name = to_name(name),
        .address = to_name(address),
        .origin = origin ? to_name(&origin->origin) : (watchfire_name) {NULL, 0},
    };
}

ngx_watchfire_peer_t *
ngx_watchfire_add_peer(ngx_watchfire_upstream_t *upstream, const ngx_str_t *name,
                       const ngx_str_t *address)
{
    ngx_watchfire_peer_t *peer = ngx_array_push(&upstream->module->peers);

    if (peer != NULL) {
        peer->server = ngx_watchfire_describe(upstream, name, address);
    }
    return peer;
}

ngx_int_t
ngx_watchfire_lock_peers(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    module->peers.nelts = 0;
    module->protocol->lock(upstream);
    if (module->protocol->add_peers(upstream) != NGX_OK) {
        module->protocol->unlock(upstream);
        return NGX_ERROR;
    }
    return NGX_OK;
}

/* Returns whether the peer counts towards the pool. A server that nginx's configuration marks
 * `down` or `drain` takes no new clients, so its healthy origin must not prevent panic mode. */
static ngx_flag_t
is_in_pool(const ngx_watchfire_peer_t *peer)
{
    return (*peer->down & ~NGX_WATCHFIRE_EXCLUDED) == 0;
}

static void
set_excluded(const ngx_watchfire_peer_t *peer, ngx_flag_t excluded)
{
    ngx_uint_t before = *peer->down;
    ngx_uint_t after = excluded ? before | NGX_WATCHFIRE_EXCLUDED : before & ~NGX_WATCHFIRE_EXCLUDED;

    /* With too many tries, nginx replaces the last server's error with "no live upstreams". */
    *peer->tries += (ngx_uint_t) ((after == 0) - (before == 0));
    *peer->down = after;
}

/* Marks module->peers. Primary and backup servers form one pool. */
static ngx_int_t
mark_locked(ngx_watchfire_upstream_t *upstream, uint64_t now_ns)
{
    ngx_watchfire_t *module = upstream->module;
    const ngx_watchfire_peer_t *peers = module->peers.elts;
    ngx_uint_t count = module->peers.nelts;
    ngx_uint_t members = 0;

    module->servers.nelts = 0;
    module->usages.nelts = 0;
    watchfire_server *servers = ngx_array_push_n(&module->servers, count);
    uint8_t *usages = ngx_array_push_n(&module->usages, count);
    if (servers == NULL || usages == NULL) {
        return NGX_ERROR;
    }

    for (ngx_uint_t i = 0; i < count; i++) {
        if (is_in_pool(&peers[i])) {
            servers[members++] = peers[i].server;
        }
    }
    upstream->panic =
        watchfire_route(module->table, servers, members, now_ns, &upstream->rule, usages) == 1;

    for (ngx_uint_t i = 0; i < count; i++) {
        if (is_in_pool(&peers[i])) {
            set_excluded(&peers[i], *usages++ != WATCHFIRE_USE);
        } else {
            /* A server marked `drain` still receives its sticky sessions, unless it is dead. */
            watchfire_rule no_panic = {.when_stale = upstream->rule.when_stale};
            uint8_t usage;

            watchfire_route(module->table, &peers[i].server, 1, now_ns, &no_panic, &usage);
            set_excluded(&peers[i], usage == WATCHFIRE_DO_NOT_USE);
        }
    }
    return NGX_OK;
}

void
ngx_watchfire_mark(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    /* A worker without the table must not clear the marks that other workers set in a zone. */
    if (module->table == NULL || ngx_watchfire_lock_peers(upstream) != NGX_OK) {
        return;
    }

    /* The table is read under the lock, so a slow worker cannot overwrite a newer verdict. */
    uint64_t now_ns = watchfire_now_ns();

    module->table_version = watchfire_version(module->table, now_ns);
    if (mark_locked(upstream, now_ns) == NGX_OK) {
        upstream->marked_table_version = module->table_version;
        upstream->marked_peers_version = *upstream->peers_version;
    }
    module->protocol->unlock(upstream);
}
