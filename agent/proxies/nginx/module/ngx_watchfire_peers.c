/* Applies the reader library's decisions to nginx's peers. */

#include "ngx_watchfire.h"

/* The attempts on the lock of the marks after which a worker yields, and tests the holder. */
#define LOCK_SPINS 1024

/* The size of module->paths. It is constant, because nginx discards a zone whose size has changed. */
#define PATH_SLOTS 131072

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

/* The value of *drain_owner while the module drains the peer. */
#define DRAINED_BY_MODULE ((ngx_msec_t) -2)

/* Returns the bits of the peer's `down` field that nginx's configuration has set. */
static ngx_uint_t
get_configured_bits(const ngx_watchfire_peer_t *peer)
{
    ngx_uint_t own = NGX_WATCHFIRE_EXCLUDED | NGX_WATCHFIRE_TRIED_LAST | NGX_WATCHFIRE_REFUSING;

    if (peer->drain_owner != NULL && *peer->drain_owner == DRAINED_BY_MODULE) {
        own |= NGX_WATCHFIRE_DRAINING;
    }
    return *peer->down & ~own;
}

/* Describes a peer for the ranking. A server that nginx's configuration marks `down` or `drain` takes
 * no new clients, so its healthy origin must not prevent panic mode. */
static watchfire_member
to_member(const ngx_watchfire_upstream_t *upstream, const ngx_watchfire_peer_t *peer)
{
    if (get_configured_bits(peer) != 0) {
        return (watchfire_member) {.state = WATCHFIRE_OUT_OF_SERVICE};
    }
    ngx_flag_t is_skipped = peer->has_failed || (peer->is_full && upstream->is_exhausted);

    return (watchfire_member) {
        .weight = peer->weight,
        .state = is_skipped ? WATCHFIRE_FAILING : WATCHFIRE_IN_SERVICE,
        .is_backup = peer->backup,
    };
}

/* Returns whether a request begins with a try for a peer. In `http`, free_peer adds the try for a
 * refusing one. In `stream`, nginx only retries failed connections, which need that try anyway. */
static ngx_flag_t
has_try(const ngx_watchfire_t *module, ngx_uint_t down)
{
    return down == 0 || down == NGX_WATCHFIRE_TRIED_LAST
           || (down == NGX_WATCHFIRE_REFUSING && !module->protocol->has_responses);
}

/* Replaces the module's bits in the peer's `down` field with `mark`. */
static void
set_mark(const ngx_watchfire_t *module, const ngx_watchfire_peer_t *peer, ngx_uint_t mark)
{
    ngx_uint_t configured = get_configured_bits(peer);

    if (peer->drain_owner != NULL && mark == NGX_WATCHFIRE_DRAINING && configured == 0) {
        *peer->drain_owner = DRAINED_BY_MODULE;
    } else if (peer->drain_owner != NULL && *peer->drain_owner == DRAINED_BY_MODULE) {
        *peer->drain_owner = 0;
    }
    /* A write would make the kernel copy the peer's page for this worker. */
    if (*peer->down == (configured | mark)) {
        return;
    }
    /* With too many tries, nginx replaces the last server's error with "no live upstreams". */
    *peer->tries += (ngx_uint_t) (has_try(module, configured | mark) - has_try(module, *peer->down));
    *peer->down = configured | mark;
}

/* Returns the mark of a peer that must receive no new clients. */
static ngx_uint_t
get_exclusion(const ngx_watchfire_upstream_t *upstream, const ngx_watchfire_peer_t *peer,
              uint8_t rank, uint64_t now_ns)
{
    char origin[WATCHFIRE_NAME_BYTES];
    watchfire_answer answer = {0};

    watchfire_match(upstream->module->table, &peer->server, now_ns, origin, &answer);
    if (peer->drain_owner != NULL && answer.verdict == WATCHFIRE_DRAINING
        && answer.reason == WATCHFIRE_REASON_OPERATOR)
    {
        return NGX_WATCHFIRE_DRAINING;
    }
    return rank == WATCHFIRE_RANK_LAST_RESORT ? NGX_WATCHFIRE_REFUSING : NGX_WATCHFIRE_EXCLUDED;
}

/* Allocates the slots, or takes over `previous` after a reload. */
static ngx_int_t
init_path_zone(ngx_shm_zone_t *zone, void *previous)
{
    ngx_watchfire_t *module = zone->data;
    ngx_slab_pool_t *pool = (ngx_slab_pool_t *) zone->shm.addr;

    /* The pages of a new zone are zero, and need no memory until they are written. */
    if (previous == NULL) {
        pool->data = ngx_slab_alloc(pool, PATH_SLOTS * sizeof(uint64_t));
    }
    module->paths = (watchfire_paths) {pool->data, PATH_SLOTS};
    return pool->data != NULL ? NGX_OK : NGX_ERROR;
}

ngx_int_t
ngx_watchfire_add_path_zone(ngx_conf_t *cf, ngx_watchfire_t *module, void *tag)
{
    ngx_str_t name = ngx_string("watchfire_paths");
    size_t size = PATH_SLOTS * sizeof(uint64_t) + NGX_WATCHFIRE_ZONE_PAGES * ngx_pagesize;
    ngx_shm_zone_t *zone = ngx_shared_memory_add(cf, &name, size, tag);

    if (zone == NULL) {
        return NGX_ERROR;
    }
    zone->init = init_path_zone;
    zone->data = module;
    return NGX_OK;
}

/* Passes module->peers to the tracker. */
static ngx_int_t
watch_peers(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;
    const ngx_watchfire_peer_t *peers = module->peers.elts;

    module->servers.nelts = 0;
    watchfire_server *servers = ngx_array_push_n(&module->servers, module->peers.nelts);
    if (servers == NULL) {
        return NGX_ERROR;
    }
    for (ngx_uint_t i = 0; i < module->peers.nelts; i++) {
        servers[i] = peers[i].server;
    }
    watchfire_tracker_watch(module->tracker, upstream, servers, module->peers.nelts);
    return NGX_OK;
}

static void
free_tracker(void *tracker)
{
    watchfire_tracker_free(tracker);
}

ngx_int_t
ngx_watchfire_create_tracker(ngx_watchfire_t *module, ngx_cycle_t *cycle)
{
    ngx_watchfire_upstream_t **upstreams = module->upstreams.elts;
    ngx_pool_cleanup_t *cleanup = ngx_pool_cleanup_add(cycle->pool, 0);
    ngx_int_t result = NGX_OK;

    if (cleanup == NULL) {
        return NGX_ERROR;
    }
    cleanup->handler = free_tracker;
    cleanup->data = module->tracker = watchfire_tracker_new();
    for (ngx_uint_t i = 0; i < module->upstreams.nelts && result == NGX_OK; i++) {
        if (ngx_watchfire_lock_peers(upstreams[i]) != NGX_OK) {
            return NGX_ERROR;
        }
        result = watch_peers(upstreams[i]);
        upstreams[i]->marked_peers_version = *upstreams[i]->peers_version;
        module->protocol->unlock(upstreams[i]);
    }
    return result;
}

static const watchfire_outcomes *
find_outcomes(void *context, size_t index)
{
    const ngx_watchfire_t *module = context;
    const ngx_watchfire_peer_t *peers = module->peers.elts;

    return ngx_watchfire_get_outcomes(module, peers[index].sockaddr);
}

/* Marks module->peers. Primary and backup servers form one pool. */
static ngx_int_t
mark_peers(ngx_watchfire_upstream_t *upstream, uint64_t now_ns)
{
    ngx_watchfire_t *module = upstream->module;
    const ngx_watchfire_peer_t *peers = module->peers.elts;
    ngx_uint_t count = module->peers.nelts;

    if (*upstream->peers_version != upstream->marked_peers_version && watch_peers(upstream) != NGX_OK) {
        return NGX_ERROR;
    }
    module->servers.nelts = 0;
    module->members.nelts = 0;
    watchfire_server *servers = ngx_array_push_n(&module->servers, count);
    watchfire_member *members = ngx_array_push_n(&module->members, count);
    if (servers == NULL || members == NULL) {
        return NGX_ERROR;
    }
    for (ngx_uint_t i = 0; i < count; i++) {
        servers[i] = peers[i].server;
        members[i] = to_member(upstream, &peers[i]);
    }
    const watchfire_ranking ranking = {
        .rule = upstream->rule,
        .paths = &module->paths,
        .removals = &upstream->removals,
        .find_outcomes = find_outcomes,
        .context = module,
        .returning_downs = WATCHFIRE_RETURN_DEFAULT_CHECKS,
        .avoids = 1,
        .has_failed_try = upstream->marks->is_open != 0,
    };

    upstream->evaluation = watchfire_rank(&ranking, module->table, servers, members, count, now_ns);
    if (upstream->evaluation.returned > 0) {
        upstream->latest_return->reason = upstream->evaluation.return_reason;
        upstream->latest_return->servers = (uint32_t) upstream->evaluation.returned;
    }
    upstream->marks->has_returned = upstream->evaluation.returned > 0;
    upstream->marks->is_for_overflow = upstream->is_exhausted;
    upstream->has_new_tries = 0;
    upstream->marked_ms = ngx_current_msec;
    upstream->marked_servers = count;
    if (!upstream->evaluation.awaits_failure) {
        upstream->marks->is_open = 0;
    }

    /* A peer needs a mark only beside a better one of its own list, because nginx uses backup servers
     * only if no other is available. A server marked `drain` keeps its sticky sessions unless it is dead. */
    ngx_flag_t has_rank[WATCHFIRE_RANK_UNUSED + 1] = {0};
    ngx_flag_t has_tried_last = 0;

    for (ngx_uint_t i = 0; i < count; i++) {
        has_rank[members[i].rank] |= members[i].state != WATCHFIRE_OUT_OF_SERVICE;
    }
    for (ngx_uint_t i = 0; i < count; i++) {
        uint8_t rank = members[i].rank;
        ngx_flag_t has_better = (rank == WATCHFIRE_RANK_TRY_LAST && has_rank[WATCHFIRE_RANK_PREFERRED])
                                || (rank == WATCHFIRE_RANK_BACKUP_TRY_LAST && has_rank[WATCHFIRE_RANK_BACKUP]);

        if (rank >= WATCHFIRE_RANK_LAST_RESORT) {
            set_mark(module, &peers[i], get_exclusion(upstream, &peers[i], rank, now_ns));
        } else if (has_better && members[i].state != WATCHFIRE_OUT_OF_SERVICE) {
            set_mark(module, &peers[i], NGX_WATCHFIRE_TRIED_LAST);
            has_tried_last = 1;
        } else {
            set_mark(module, &peers[i], 0);
        }
    }
    upstream->marks->has_tried_last = has_tried_last;
    return NGX_OK;
}

static void
invalidate_marks(void *upstream)
{
    ((ngx_watchfire_upstream_t *) upstream)->marked_table_version = 0;
}

void
ngx_watchfire_poll(ngx_watchfire_t *module, uint64_t now_ns)
{
    int changes = watchfire_tracker_poll(module->tracker, module->table, now_ns, invalidate_marks);

    module->table_version += changes == WATCHFIRE_ALL_CHANGED;
    module->polled_ms = ngx_current_msec;
}

void
ngx_watchfire_mark_locked(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    /* A worker without the table must not clear the marks that other workers set in a zone. */
    if (module->table == NULL || ngx_watchfire_lock_peers(upstream) != NGX_OK) {
        return;
    }

    /* The table is read under the lock, so a slow worker cannot overwrite a newer verdict. */
    uint64_t now_ns = watchfire_now_ns();

    ngx_watchfire_poll(module, now_ns);
    upstream->is_scanned &= upstream->marked_table_version == module->table_version
                            && upstream->marked_peers_version == *upstream->peers_version;
    if (mark_peers(upstream, now_ns) == NGX_OK) {
        upstream->marked_table_version = module->table_version;
        upstream->marked_peers_version = *upstream->peers_version;
    }
    module->protocol->unlock(upstream);
}

void
ngx_watchfire_lock_marks(ngx_watchfire_upstream_t *upstream)
{
    ngx_atomic_t *lock = &upstream->marks->lock;

    for (ngx_uint_t spins = 1;; spins++) {
        ngx_atomic_uint_t holder = *lock;

        if (holder == 0 && ngx_atomic_cmp_set(lock, 0, ngx_pid)) {
            return;
        }
        if (holder == 0 || spins % LOCK_SPINS != 0) {
            ngx_cpu_pause();
            continue;
        }
        /* This worker, or a process of another user, may have received the ID of a killed one. */
        ngx_flag_t is_gone = (ngx_pid_t) holder == ngx_pid || kill((ngx_pid_t) holder, 0) == -1;

        if (is_gone && ngx_atomic_cmp_set(lock, holder, ngx_pid)) {
            ngx_watchfire_mark_locked(upstream);
            return;
        }
        ngx_sched_yield();
    }
}

void
ngx_watchfire_unlock_marks(const ngx_watchfire_upstream_t *upstream)
{
    __atomic_store_n(&upstream->marks->lock, 0, __ATOMIC_RELEASE);
}

void
ngx_watchfire_mark(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_lock_marks(upstream);
    ngx_watchfire_mark_locked(upstream);
    ngx_watchfire_unlock_marks(upstream);
}

void
ngx_watchfire_open_upstream(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_lock_marks(upstream);
    if (!upstream->marks->is_open) {
        upstream->marks->is_open = 1;
        ngx_watchfire_mark_locked(upstream);
    }
    ngx_watchfire_unlock_marks(upstream);
}
