/* Sends failure reports to the agent, and limits their rate across all workers.
 *
 * The module has its own socket instead of the library's watchfire_report, so it also loads with a
 * library that lacks that function.
 */

#include "ngx_watchfire.h"

/* The report of a failed connection. Any other report is only the origin's name. */
#define CONNECT_FAILURE "<11>1 - - - - - [watchfire connect_time=\"-\" origin=\"%*s\"]"

/* The shortest time between two reports of one kind for one peer. */
#define REPORT_INTERVAL_MS 1000
/* The shortest time between a report that could not be sent and the next one for that peer. */
#define RETRY_INTERVAL_MS 100
/* The shortest time between two log messages about reports that could not be sent. */
#define LOG_INTERVAL_MS 60000

/* The rate limiter is a hash table of the peers that were reported recently. If a peer's bucket is
 * full, its failures count as rate-limited until a slot expires. */
#define BUCKETS 4096
#define BUCKET_SLOTS 8
/* A slot holds a part of the peer's hash, and in its low bits the time at which it expires. */
#define EXPIRY_MASK ((UINT64_C(1) << 40) - 1)

/* The pages that nginx's slab allocator needs for itself. */
#define ZONE_OVERHEAD_PAGES 8

typedef struct {
    ngx_watchfire_counters_t counters; /* first, so that `reports.counters` points to this struct */
    uint64_t next_log_ms;
    uint64_t slots[BUCKETS][BUCKET_SLOTS];
} shared_t;

static shared_t *
get_shared(const ngx_watchfire_t *module)
{
    return (shared_t *) module->reports.counters;
}

static uint64_t
load(const uint64_t *word)
{
    return __atomic_load_n(word, __ATOMIC_RELAXED);
}

static ngx_flag_t
compare_and_swap(uint64_t *word, uint64_t expected, uint64_t desired)
{
    return __atomic_compare_exchange_n(word, &expected, desired, 0, __ATOMIC_RELAXED,
                                       __ATOMIC_RELAXED);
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
    size_t size = ngx_align(sizeof(shared_t), ngx_pagesize) + ZONE_OVERHEAD_PAGES * ngx_pagesize;
    ngx_shm_zone_t *zone = ngx_shared_memory_add(cf, name, size, tag);

    if (zone == NULL) {
        return NGX_ERROR;
    }
    zone->init = init_zone;
    zone->data = module;
    return NGX_OK;
}

/* Returns a hash that identifies the peer of `connection` in every worker. Two peers can have the
 * same address, and `resolve` can reuse the memory of a peer, so the hash covers both. */
static uint64_t
hash_peer(const ngx_peer_connection_t *connection)
{
    uint64_t parts[] = {
        (uintptr_t) connection->sockaddr,
        watchfire_hash(connection->sockaddr, connection->socklen),
    };

    return watchfire_hash(parts, sizeof(parts));
}

/* Stores `claim` in `bucket` and returns its slot. Returns NULL if the peer has a slot that has
 * not expired, or if the bucket is full. */
static uint64_t *
claim_slot(uint64_t bucket[BUCKET_SLOTS], uint64_t claim, uint64_t now_ms)
{
    /* A swap fails only if another worker has just filled a slot of this bucket. */
    for (ngx_uint_t attempt = 0; attempt < BUCKET_SLOTS; attempt++) {
        uint64_t *chosen = NULL;
        uint64_t expected = 0;

        for (ngx_uint_t i = 0; i < BUCKET_SLOTS; i++) {
            uint64_t value = load(&bucket[i]);
            ngx_flag_t is_own = (value & ~EXPIRY_MASK) == (claim & ~EXPIRY_MASK);
            ngx_flag_t is_expired = (value & EXPIRY_MASK) < now_ms;

            if (is_own && !is_expired) {
                return NULL;
            }
            if (is_expired && (is_own || chosen == NULL)) {
                chosen = &bucket[i];
                expected = value;
            }
        }
        if (chosen == NULL || compare_and_swap(chosen, expected, claim)) {
            return chosen;
        }
    }
    return NULL;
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

/* Sends one datagram, and returns 0 or the error. The socket is not connected, so it reaches an
 * agent that has restarted. */
static ngx_err_t
send_name(ngx_watchfire_reports_t *reports, const char *name, size_t length)
{
    if (reports->socket == -1) {
        reports->socket = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    }
    if (reports->socket == -1
        || sendto(reports->socket, name, length, MSG_NOSIGNAL,
                  (const struct sockaddr *) &reports->address, sizeof(reports->address)) == -1)
    {
        return ngx_socket_errno;
    }
    return 0;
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
    uint64_t next_log_ms = load(&shared->next_log_ms);

    if (now_ms < next_log_ms
        || !compare_and_swap(&shared->next_log_ms, next_log_ms, now_ms + LOG_INTERVAL_MS))
    {
        return;
    }
    u_char cause[NGX_WATCHFIRE_ERROR_BYTES];

    *ngx_strerror(error, cause, sizeof(cause) - 1) = '\0';
    ngx_log_error(NGX_LOG_ERR, module->timer.log, 0,
                  "watchfire (%s): failed to send a report to %s: %s; %s (logged at most once a "
                  "minute)",
                  module->protocol->name, module->reports.address.sun_path, cause,
                  get_remedy(error));
}

void
ngx_watchfire_report(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
                     ngx_flag_t is_connect_failure)
{
    ngx_watchfire_t *module = upstream->module;
    shared_t *shared = get_shared(module);
    ngx_watchfire_counters_t *counters = &shared->counters;

    /* The workers compare their times, so nginx's cached time is not precise enough. */
    uint64_t now_ns = watchfire_now_ns();
    uint64_t now_ms = now_ns / 1000000;
    uint64_t hash = is_connect_failure ? ~hash_peer(connection) : hash_peer(connection);
    uint64_t claim = (hash & ~EXPIRY_MASK) | (now_ms + REPORT_INTERVAL_MS);
    uint64_t *slot = claim_slot(shared->slots[hash % BUCKETS], claim, now_ms);

    if (slot == NULL) {
        ngx_atomic_fetch_add(&counters->rate_limited, 1);
        return;
    }

    char name[WATCHFIRE_NAME_BYTES];
    size_t length = match_peer(upstream, connection, now_ns, name);

    if (length == 0) {
        ngx_atomic_fetch_add(&counters->unmatched, 1);
        return;
    }

    char line[sizeof(CONNECT_FAILURE) + WATCHFIRE_NAME_BYTES];
    const char *datagram = name;

    /* The agent does not unescape values. */
    if (is_connect_failure && !memchr(name, '"', length) && !memchr(name, '\\', length)) {
        u_char *end = ngx_sprintf((u_char *) line, CONNECT_FAILURE, length, name);

        length = (size_t) (end - (u_char *) line);
        datagram = line;
    }

    ngx_err_t error = send_name(&module->reports, datagram, length);

    counters->last_error = (ngx_atomic_uint_t) error;
    ngx_atomic_fetch_add(error == 0 ? &counters->sent : &counters->send_errors, 1);
    if (error != 0) {
        compare_and_swap(slot, claim, (hash & ~EXPIRY_MASK) | (now_ms + RETRY_INTERVAL_MS));
        log_send_error(module, error, now_ms);
    }
}
