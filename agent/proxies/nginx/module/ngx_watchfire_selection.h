/* Selects the peer of a try. ngx_watchfire_upstream.h includes this file. */

/* Returns the number of the request's tries that have used `peer`, or any peer if that is NULL. The
 * balancing method's own record is out of reach, because `keepalive` wraps it. */
static ngx_uint_t
count_tries(const ngx_peer_connection_t *connection, const peer_t *peer)
{
    const session_t *session = connection->name ? get_logged_session(connection->log) : NULL;

    if (session == NULL || session->upstream != get_session(connection)) {
        return 0;
    }
    const PROTOCOL(upstream_state_t) *states = session->upstream_states->elts;
    ngx_uint_t end = session->upstream_states->nelts, count = 0;

    /* The last state has no peer until its try has selected one. Another empty state ends the tries
     * before an internal redirect. */
    for (ngx_uint_t i = end - (states[end - 1].peer == NULL); i > 0 && states[i - 1].peer; i--) {
        const ngx_str_t *name = states[i - 1].peer;

        count += peer == NULL
                 || (name->len == peer->name.len && ngx_memcmp(name->data, peer->name.data, name->len) == 0);
    }
    return count;
}

static ngx_flag_t
was_tried(const ngx_peer_connection_t *connection, const peer_t *peer)
{
    return count_tries(connection, peer) > 0;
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
    if (upstream->evaluation.awaits_failure && !upstream->marks->is_open) {
        upstream->marks->is_open = 1;
        ngx_watchfire_mark_locked(upstream);
    }
    return result;
}

static void free_refusing_peer(ngx_peer_connection_t *connection, void *data, ngx_uint_t state);

/* Returns whether `peer` is a last resort of this request. After the first such try, a request only
 * tries the peers that nginx alone would never skip. */
static ngx_flag_t
is_last_resort(const ngx_peer_connection_t *connection, const peer_t *peer)
{
    return peer->down == NGX_WATCHFIRE_REFUSING
           && (connection->free != free_refusing_peer || peer->max_fails == 0)
           && !was_tried(connection, peer);
}

/* The peers as one request sees them. */
typedef struct {
    size_t failed;
    size_t remaining;
    ngx_flag_t has_last_resort;
} prospects_t;

static prospects_t
find_prospects(const ngx_peer_connection_t *connection)
{
    prospects_t found = {0};

    for (peers_t *peers = get_session(connection)->upstream->peer.data; peers; peers = peers->next) {
        PROTOCOL(upstream_rr_peers_rlock)(peers);
        for (const peer_t *peer = peers->peer; peer != NULL; peer = peer->next) {
            if (peer->down != 0 && peer->down != NGX_WATCHFIRE_TRIED_LAST) {
                found.has_last_resort |= is_last_resort(connection, peer);
            } else if (has_failed(peer) || was_tried(connection, peer)) {
                found.failed++;
            } else {
                found.remaining++;
            }
        }
        PROTOCOL(upstream_rr_peers_unlock)(peers);
    }
    return found;
}

static ngx_flag_t
needs_last_resort(prospects_t found)
{
    return found.has_last_resort && watchfire_needs_last_resort(found.failed, found.remaining);
}

/* Returns whether the try that ends with `state` is the request's last, and another must follow. That goes to a
 * last resort, or to a peer that has returned since the request counted its tries. */
static ngx_flag_t
needs_further_try(const ngx_peer_connection_t *connection, ngx_uint_t state)
{
    if (!(state & NGX_PEER_FAILED) || connection->tries > 1
        || !allows_further_try(get_session(connection), count_tries(connection, NULL)))
    {
        return 0;
    }
    prospects_t found = find_prospects(connection);

    return needs_last_resort(found) || (found.remaining > 0 && connection->free != free_refusing_peer);
}

/* The balancing method has ended, so these functions replace its own for the rest of the request. */
static void
free_refusing_peer(ngx_peer_connection_t *connection, void *data, ngx_uint_t state)
{
    (void) data;
    if (needs_further_try(connection, state)) {
        connection->tries = 1;
    } else {
        connection->tries -= connection->tries > 0;
    }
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

/* Directs `connection` to a random last resort of the locked list `peers`. */
static ngx_int_t
choose_refusing_peer(ngx_peer_connection_t *connection, const peers_t *peers, ngx_pool_t *pool)
{
    const peer_t *chosen = NULL;
    ngx_uint_t candidates = 0;

    for (const peer_t *peer = peers->peer; peer != NULL; peer = peer->next) {
        if (is_last_resort(connection, peer) && ngx_random() % ++candidates == 0) {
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
    if (session == NULL || session->upstream != get_session(connection)
        || !needs_last_resort(find_prospects(connection)))
    {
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

static ngx_int_t
get_marked_peer(hooks_t *hooks, ngx_peer_connection_t *connection, void *data)
{
    const ngx_watchfire_marks_t *marks = hooks->upstream.marks;
    ngx_flag_t needs_lock = marks->has_tried_last;
    ngx_int_t result = needs_lock ? NGX_BUSY : hooks->original_get_peer(connection, data);

    /* Another worker can have marked a peer as tried last in the meantime. */
    if (result == NGX_BUSY && (needs_lock || marks->has_tried_last)) {
        ngx_watchfire_lock_marks(&hooks->upstream);
        result = get_peer_or_last(hooks, connection, data);
        ngx_watchfire_unlock_marks(&hooks->upstream);
    }
    return result;
}

/* Selects a peer for one try. A retry can follow a long timeout, so it reads the table again. */
static ngx_int_t
get_peer(ngx_peer_connection_t *connection, void *data)
{
    hooks_t *hooks = get_hooks(get_session(connection)->upstream);
    ngx_watchfire_upstream_t *upstream = &hooks->upstream;

    ngx_watchfire_update(upstream);
    ngx_int_t result = get_marked_peer(hooks, connection, data);

    /* Every peer in use is full or has failed, so the removed ones may return at once. */
    if (result == NGX_BUSY && upstream->evaluation.watches_tries && !upstream->marks->has_returned) {
        upstream->is_exhausted = 1;
        ngx_watchfire_mark(upstream);
        upstream->is_exhausted = 0;
        result = upstream->marks->has_returned ? get_marked_peer(hooks, connection, data) : result;
    }
    return result == NGX_BUSY ? get_refusing_peer(connection, data) : result;
}
