/* Selects the peer of a try. ngx_watchfire_upstream.h includes this file. */

/* Returns whether an earlier try of the request used `peer`. The balancing method's own record is
 * out of reach, because `keepalive` wraps it. */
static ngx_flag_t
was_tried(const ngx_peer_connection_t *connection, const peer_t *peer)
{
    const session_t *session = connection->name ? get_logged_session(connection->log) : NULL;

    if (session == NULL || session->upstream != get_session(connection)) {
        return 0;
    }
    const PROTOCOL(upstream_state_t) *states = session->upstream_states->elts;

    /* The last state is this try's. An empty one ends the tries before an internal redirect. */
    for (ngx_uint_t i = session->upstream_states->nelts - 1; i > 0 && states[i - 1].peer; i--) {
        const ngx_str_t *name = states[i - 1].peer;

        if (name->len == peer->name.len && ngx_memcmp(name->data, peer->name.data, name->len) == 0) {
            return 1;
        }
    }
    return 0;
}

static ngx_flag_t
is_full(const peer_t *peer)
{
    return peer->max_conns != 0 && peer->conns >= peer->max_conns;
}

/* Returns whether nginx could select `peer` for this try, if it had no mark. */
static ngx_flag_t
is_available(const ngx_peer_connection_t *connection, const peer_t *peer)
{
    return !is_full(peer) && !has_failed(peer) && !was_tried(connection, peer);
}

/* Returns whether nginx would switch to the backups although a primary peer is marked to be tried
 * last. A request never returns from the backups, so this must be known before the selection. */
static ngx_flag_t
would_skip_last_primary(const hooks_t *hooks, const ngx_peer_connection_t *connection)
{
    peers_t *peers = get_peers(&hooks->upstream);
    ngx_flag_t has_better = 0, has_last = 0;

    if (peers->next == NULL) {
        return 0;
    }
    PROTOCOL(upstream_rr_peers_rlock)(peers);
    for (const peer_t *peer = peers->peer; peer != NULL && !has_better; peer = peer->next) {
        if (is_available(connection, peer)) {
            has_better = peer->down == 0;
            has_last |= peer->down == NGX_WATCHFIRE_TRIED_LAST;
        }
    }
    PROTOCOL(upstream_rr_peers_unlock)(peers);
    return has_last && !has_better;
}

/* Clears the marks of the available peers that are tried last, and lists them in module->lifted. */
static void
lift_marks(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection)
{
    upstream->module->lifted.nelts = 0;
    lock_peers(upstream);
    for (peers_t *peers = get_peers(upstream); peers != NULL; peers = peers->next) {
        for (peer_t *peer = peers->peer; peer != NULL; peer = peer->next) {
            ngx_uint_t **down = peer->down == NGX_WATCHFIRE_TRIED_LAST && is_available(connection, peer)
                                    ? ngx_array_push(&upstream->module->lifted)
                                    : NULL;

            if (down != NULL) {
                *down = &peer->down;
                peer->down = 0;
            }
        }
    }
    unlock_peers(upstream);
}

/* Reverts lift_marks. If the peers no longer have `version`, `resolve` may have freed some. */
static void
restore_marks(ngx_watchfire_upstream_t *upstream, ngx_uint_t version)
{
    ngx_uint_t **lifted = upstream->module->lifted.elts;

    lock_peers(upstream);
    ngx_flag_t is_unchanged = *upstream->peers_version == version;

    for (ngx_uint_t i = 0; is_unchanged && i < upstream->module->lifted.nelts; i++) {
        *lifted[i] = NGX_WATCHFIRE_TRIED_LAST;
    }
    unlock_peers(upstream);
    if (!is_unchanged) {
        ngx_watchfire_mark_locked(upstream);
    }
}

/* Selects a peer while one is tried last. The caller holds the lock of the marks. */
static ngx_int_t
get_peer_or_last(hooks_t *hooks, ngx_peer_connection_t *connection, void *data)
{
    ngx_int_t result = would_skip_last_primary(hooks, connection)
                           ? NGX_BUSY
                           : hooks->original_get_peer(connection, data);

    if (result != NGX_BUSY) {
        return result;
    }
    /* Every better peer is full or has failed, in this request or within its `fail_timeout`. */
    ngx_watchfire_upstream_t *upstream = &hooks->upstream;
    ngx_uint_t version = *upstream->peers_version;

    lift_marks(upstream, connection);
    if (upstream->module->lifted.nelts > 0) {
        result = hooks->original_get_peer(connection, data);
        restore_marks(upstream, version);
    }
    if (upstream->awaits_failure && !upstream->marks->is_open) {
        upstream->marks->is_open = 1;
        ngx_watchfire_mark_locked(upstream);
    }
    return result;
}

/* The balancing method has ended, so these functions replace its own for the rest of the request. */
static void
free_refusing_peer(ngx_peer_connection_t *connection, void *data, ngx_uint_t state)
{
    (void) data, (void) state;
    connection->tries -= connection->tries > 0;
}

#if (NGX_SSL || NGX_COMPAT)
static ngx_int_t
set_no_session(ngx_peer_connection_t *connection, void *data)
{
    (void) connection, (void) data;
    return NGX_OK;
}

static void
save_no_session(ngx_peer_connection_t *connection, void *data)
{
    (void) connection, (void) data;
}
#endif

/* A copy of a peer's address, which `resolve` could free during the try. */
typedef struct {
    ngx_sockaddr_t address;
    ngx_str_t name;
    u_char text[NGX_SOCKADDR_STRLEN];
} address_copy_t;

/* Directs `connection` to a random refusing peer of the locked list `peers`. After the first such
 * try, a request only tries the peers that nginx alone would never skip. */
static ngx_int_t
choose_refusing_peer(ngx_peer_connection_t *connection, const peers_t *peers, ngx_pool_t *pool)
{
    const peer_t *chosen = NULL;
    ngx_uint_t candidates = 0;

    for (const peer_t *peer = peers->peer; peer != NULL; peer = peer->next) {
        if (peer->down == NGX_WATCHFIRE_REFUSING
            && (connection->free != free_refusing_peer || peer->max_fails == 0)
            && !was_tried(connection, peer) && ngx_random() % ++candidates == 0)
        {
            chosen = peer;
        }
    }
    address_copy_t *copy = chosen != NULL ? ngx_palloc(pool, sizeof(address_copy_t)) : NULL;

    if (copy == NULL) {
        return NGX_BUSY;
    }
    copy->name = (ngx_str_t) {ngx_min(chosen->name.len, sizeof(copy->text)), copy->text};
    ngx_memcpy(copy->text, chosen->name.data, copy->name.len);
    ngx_memcpy(&copy->address, chosen->sockaddr, chosen->socklen);
    connection->sockaddr = &copy->address.sockaddr;
    connection->socklen = chosen->socklen;
    connection->name = &copy->name;
    return NGX_OK;
}

/* Selects a peer that may have restarted since its Down verdict, for a request that has no other.
 * A balancing method never returns from the backups, so this bypasses it and changes no mark. */
static ngx_int_t
get_refusing_peer(ngx_peer_connection_t *connection, void *data)
{
    upstream_conf_t *conf = get_session(connection)->upstream;
    const session_t *session = get_logged_session(connection->log);
    ngx_int_t result = NGX_BUSY;

    (void) data;
    connection->name = &conf->host;
    if (session == NULL || session->upstream != get_session(connection)) {
        return NGX_BUSY;
    }
    for (peers_t *peers = conf->peer.data; peers != NULL && result != NGX_OK; peers = peers->next) {
        PROTOCOL(upstream_rr_peers_rlock)(peers);
        result = choose_refusing_peer(connection, peers, POOL_OF(session));
        PROTOCOL(upstream_rr_peers_unlock)(peers);
    }
    if (result == NGX_OK) {
        connection->get = get_refusing_peer;
        connection->free = free_refusing_peer;
        connection->notify = NULL;
#if (NGX_SSL || NGX_COMPAT)
        connection->set_session = set_no_session;
        connection->save_session = save_no_session;
#endif
    }
    return result;
}

/* Selects a peer for one try. A retry can follow a long timeout, so it reads the table again. */
static ngx_int_t
get_peer(ngx_peer_connection_t *connection, void *data)
{
    hooks_t *hooks = get_hooks(get_session(connection)->upstream);
    const ngx_watchfire_marks_t *marks = hooks->upstream.marks;

    ngx_watchfire_update(&hooks->upstream);
    ngx_flag_t needs_lock = marks->has_tried_last;
    ngx_int_t result = needs_lock ? NGX_BUSY : hooks->original_get_peer(connection, data);

    /* Another worker can have marked a peer as tried last in the meantime. */
    if (result == NGX_BUSY && (needs_lock || marks->has_tried_last)) {
        ngx_watchfire_lock_marks(&hooks->upstream);
        result = get_peer_or_last(hooks, connection, data);
        ngx_watchfire_unlock_marks(&hooks->upstream);
    }
    return result == NGX_BUSY ? get_refusing_peer(connection, data) : result;
}
