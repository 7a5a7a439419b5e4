/* The part of the nginx modules that does not depend on http or stream.
 *
 * The modules exclude a server by setting one bit in its `down` field. Every
 * balancing method of nginx skips such a server without using up a try.
 */
#ifndef NGX_WATCHFIRE_H
#define NGX_WATCHFIRE_H

#include <ngx_config.h>
#include <ngx_core.h>
#include <ngx_event.h>
#include <ngx_event_connect.h>

#include <watchfire.h>

/* The bits in peer->down. nginx uses 0x1 for `down` and 0x8 for `drain`. A peer that is tried last
 * is skipped like an excluded one, but a request has a try for it. A refusing peer is a last resort,
 * which follows even the backups. */
#define NGX_WATCHFIRE_REFUSING ((ngx_uint_t) 0x2000)
#define NGX_WATCHFIRE_EXCLUDED ((ngx_uint_t) 0x4000)
#define NGX_WATCHFIRE_TRIED_LAST ((ngx_uint_t) 0x8000)
#define NGX_WATCHFIRE_DRAINING ((ngx_uint_t) 0x8)

/* The shortest time between two polls of the table's changes. It bounds how often a burst of
 * writes or of bad tries can make a worker evaluate a large upstream. */
#define NGX_WATCHFIRE_POLL_MS 5

#define NGX_WATCHFIRE_ERROR_BYTES 512

/* The pages that nginx's slab allocator needs for itself in a zone. */
#define NGX_WATCHFIRE_ZONE_PAGES 8

/* build-module searches the log for the start of this text. */
#define NGX_WATCHFIRE_FOREIGN                                                                      \
    "the module was compiled for another build of nginx, so it is inactive; build it from the "    \
    "source of this nginx"

/* The range of the statuses that `watchfire_report_statuses` accepts. */
#define NGX_WATCHFIRE_STATUS_MIN 400
#define NGX_WATCHFIRE_STATUS_MAX 599

typedef struct ngx_watchfire_s ngx_watchfire_t;
typedef struct ngx_watchfire_upstream_s ngx_watchfire_upstream_t;

/* A `watchfire_origin` directive. */
typedef struct {
    ngx_str_t server;
    ngx_str_t origin;
    unsigned is_used:1;
} ngx_watchfire_origin_t;

/* A peer of nginx. The pointers are valid while its upstream is locked. */
typedef struct {
    watchfire_server server;
    const struct sockaddr *sockaddr;
    ngx_uint_t *down;
    ngx_uint_t *tries; /* the number of usable peers in this peer's list */
    /* A field that records that the module has set NGX_WATCHFIRE_DRAINING, because any further bit
     * in `down` would end the sticky sessions. It is NULL if nginx has no sticky sessions. */
    ngx_msec_t *drain_owner;
    uint32_t weight;
    unsigned has_failed:1; /* nginx skips the peer because of `max_fails` */
    unsigned is_full:1;    /* it has reached `max_conns` */
    unsigned backup:1;
    unsigned resolves:1; /* the workers resolve its name */
} ngx_watchfire_peer_t;

/* A try that has ended, or whose response header has arrived. */
typedef struct {
    int has_failed; /* -1 if it has no outcome, for example because the client has left */
    ngx_flag_t is_connect_failure;
    ngx_msec_t duration;
    ngx_msec_t timeout;
} ngx_watchfire_try_t;

/* The response statuses that cause a report. */
typedef struct {
    u_char contains[NGX_WATCHFIRE_STATUS_MAX - NGX_WATCHFIRE_STATUS_MIN + 1];
} ngx_watchfire_statuses_t;

/* The outcomes of failed tries in all workers. Each try increments one counter. */
typedef struct {
    ngx_atomic_t sent;
    ngx_atomic_t rate_limited;
    ngx_atomic_t unmatched;
    ngx_atomic_t send_errors;
    ngx_atomic_t last_error; /* the errno of the latest send, or 0 if it succeeded */
} ngx_watchfire_counters_t;

/* The failure reports of the `http` or `stream` block. */
typedef struct {
    const char *path;
    watchfire_reporter *reporter;       /* NULL until this worker's first report */
    ngx_watchfire_counters_t *counters; /* in shared memory */
    /* The statuses of upstreams that set none of their own. NULL selects the default. */
    const ngx_watchfire_statuses_t *statuses;
    unsigned is_set:1; /* the block has a `watchfire_reports` directive */
    unsigned enabled:1;
} ngx_watchfire_reports_t;

/* Access to nginx's peer lists, whose types differ between http and stream. */
typedef struct {
    const char *name;
    /* Whether a try can end with a response, which nginx discards if the request has another try. */
    ngx_flag_t has_responses;
    void (*lock)(ngx_watchfire_upstream_t *upstream);
    void (*unlock)(ngx_watchfire_upstream_t *upstream);
    /* Calls ngx_watchfire_add_peer for each primary and backup peer. */
    ngx_int_t (*add_peers)(ngx_watchfire_upstream_t *upstream);
    /* Describes the peer of a try. `server` is valid until the try ends. Returns NGX_DECLINED if
     * the peer is not in the upstream's lists. */
    ngx_int_t (*describe_peer)(ngx_watchfire_upstream_t *upstream,
                               const ngx_peer_connection_t *connection, watchfire_server *server);
} ngx_watchfire_protocol_t;

/* The latest return of servers in any worker, which the next heartbeat lists and clears. */
typedef struct {
    volatile uint32_t servers;
    volatile uint8_t reason;
} ngx_watchfire_return_t;

/* The state that belongs to the marks in an upstream's peers. The workers share it if they share
 * the peers through a `zone`, because any of them can have set the current marks. */
typedef struct {
    /* A worker holds this lock while it changes the marks, and during every selection while a
     * peer is tried last. The lock order is this lock first, and then nginx's peer locks. The
     * value is the holder's process ID, so that the lock of a killed worker can be taken over. */
    ngx_atomic_t lock;
    ngx_atomic_t has_tried_last;
    ngx_atomic_t has_returned;
    ngx_atomic_t is_for_overflow; /* the marks treat the full peers as failed, so they must be renewed soon */
    ngx_atomic_t is_open; /* a try has failed since the table became stale */
#if !NGX_WATCHFIRE_HAVE_TRIES
    /* The change in a request's tries that the marks cause, as a negative number. */
    ngx_uint_t added_tries;
#endif
    ngx_watchfire_return_t latest_return; /* only the shared copy is used, even without a zone */
} ngx_watchfire_marks_t;

/* The configuration and per-worker state of one `upstream` block. */
struct ngx_watchfire_upstream_s {
    ngx_watchfire_t *module;
    /* nginx increments this counter when `resolve` adds or removes a peer. */
    const volatile ngx_uint_t *peers_version;
    /* The versions from which this worker last marked the peers. A write that affects this
     * upstream resets the second to 0. */
    ngx_uint_t marked_peers_version;
    uint64_t marked_table_version;
    ngx_msec_t marked_ms;
    /* The sum of the hashes of the servers that match no origin, as of the last scan. */
    uint64_t unmatched_hash;
    ngx_uint_t marked_servers;
    ngx_watchfire_marks_t *marks;
    ngx_watchfire_return_t *latest_return; /* in shared memory */

    ngx_str_t name;
    void *conf; /* nginx's own configuration of the upstream */
    watchfire_rule rule;
    watchfire_removals removals;
    watchfire_evaluation evaluation; /* the result of this worker's last marking */
    ngx_array_t *origins; /* sorted by server; NULL if there are none */
    const ngx_watchfire_statuses_t *report_statuses;
    unsigned reports_off:1; /* the upstream has `watchfire_reports off` */
    unsigned is_set:1;      /* the upstream has a `watchfire` directive */
    unsigned enabled:1;
    unsigned has_zone:1;
    unsigned is_scanned:1; /* unmatched_hash is current */
    unsigned has_new_tries:1; /* a try since the last marking may change the marks */
    unsigned is_exhausted:1;  /* a request has just found no peer, so the full ones count as failed */
    unsigned logged_panic:1;
};

/* The configuration and per-worker state of the `http` or `stream` block. */
struct ngx_watchfire_s {
    uint64_t table_version; /* the number of table changes that affected every upstream */
    ngx_msec_t polled_ms;
    watchfire_tracker *tracker;
    ngx_str_t path;
    watchfire_lazy *lazy;
    watchfire_link *link; /* NULL in all workers except the first */
    uint64_t created_ms; /* the Unix time at which the master began to parse this block */
    char name[WATCHFIRE_NAME_BYTES]; /* identifies this block to the agent */
    const watchfire_table *table;          /* NULL until it can be opened */
    char error[NGX_WATCHFIRE_ERROR_BYTES]; /* why the table is NULL */
    const ngx_watchfire_protocol_t *protocol;
    ngx_watchfire_upstream_t defaults; /* the `watchfire` directive of the block */
    ngx_array_t upstreams; /* pointers to the enabled upstreams */
    ngx_event_t timer;
    ngx_watchfire_reports_t reports;
    watchfire_outcomes *outcomes; /* a hash table in shared memory */
    size_t outcome_slots;
    watchfire_paths paths; /* in a zone that outlasts a reload; empty in the `stream` block */

    /* Scratch space for the upstream that is locked. */
    ngx_array_t peers;   /* ngx_watchfire_peer_t */
    ngx_array_t servers; /* watchfire_server */
    ngx_array_t members; /* watchfire_member */
    ngx_array_t lifted;  /* pointers to the `down` fields that one selection has cleared */

    /* The state that the log last reported. */
    uint64_t logged_unmatched_hash;
    unsigned logged_stale:1;

    unsigned is_foreign:1; /* this nginx has other structures, so the module has no upstreams */
};

/* The stream module's state in this worker, or NULL. The http module looks
 * this symbol up at run time, so it loads without the stream module. */
extern ngx_watchfire_t *ngx_stream_watchfire_worker;

/* Both modules contain the following functions, so neither exports them. */
#pragma GCC visibility push(hidden)

/* ngx_watchfire_link.c */

/* Prepares the report of this load, in the master. */
ngx_int_t ngx_watchfire_record_load(ngx_watchfire_t *module, ngx_cycle_t *cycle);
void ngx_watchfire_close_link(void *module);

/* ngx_watchfire_config.c */

ngx_watchfire_t *ngx_watchfire_create(ngx_conf_t *cf,
                                      const ngx_watchfire_protocol_t *protocol);

/* The handlers of `watchfire_table`, `watchfire` and `watchfire_origin`. */
char *ngx_watchfire_set_table(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);
char *ngx_watchfire_enable(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);
char *ngx_watchfire_set_origin(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);

/* The handler of `watchfire` in the `http` or `stream` block. */
char *ngx_watchfire_enable_all(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);

/* The handlers of `watchfire_reports` in the block and in an upstream. */
char *ngx_watchfire_set_reports(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);
char *ngx_watchfire_disable_reports(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);

/* The handler of `watchfire_report_statuses`. It sets the pointer at cmd->offset in `conf`. */
char *ngx_watchfire_set_statuses(ngx_conf_t *cf, ngx_command_t *cmd, void *conf);

/* Returns the name of a directive in `upstream` that requires `watchfire`, or NULL. */
const char *ngx_watchfire_find_dependent(const ngx_watchfire_upstream_t *upstream);

/* Validates an upstream's directives and adds the upstream to `module`.
 * `servers` is nginx's array, each element of which begins with its name. */
ngx_int_t ngx_watchfire_add_upstream(ngx_conf_t *cf, ngx_watchfire_t *module,
                                     ngx_watchfire_upstream_t *upstream,
                                     const ngx_array_t *servers);

/* Leaves all upstreams to nginx, whose structures differ from the module's headers. */
ngx_int_t ngx_watchfire_disable(ngx_conf_t *cf, ngx_watchfire_t *module);

/* Returns `size` zeroed bytes that the workers of this configuration share, or NULL. */
void *ngx_watchfire_allocate_shared(ngx_conf_t *cf, size_t size);

/* Allocates the `marks` and the `latest_return` of every upstream that has been added to `module`. */
ngx_int_t ngx_watchfire_allocate_marks(ngx_conf_t *cf, ngx_watchfire_t *module);

/* Returns the `watchfire_origin` directive for `server`, or NULL. */
ngx_watchfire_origin_t *
ngx_watchfire_find_origin(const ngx_watchfire_upstream_t *upstream,
                          const ngx_str_t *server);

/* ngx_watchfire_peers.c */

/* Locks `upstream` and fills module->peers. On failure, holds no lock. */
ngx_int_t ngx_watchfire_lock_peers(ngx_watchfire_upstream_t *upstream);

/* Returns the description from which the library finds a peer's origin. */
watchfire_server ngx_watchfire_describe(const ngx_watchfire_upstream_t *upstream,
                                        const ngx_str_t *name, const ngx_str_t *address);

/* Appends an element to module->peers, and sets its `server`. */
ngx_watchfire_peer_t *ngx_watchfire_add_peer(ngx_watchfire_upstream_t *upstream,
                                             const ngx_str_t *name,
                                             const ngx_str_t *address);

/* Creates the tracker in the master, so that the workers share its pages. */
ngx_int_t ngx_watchfire_create_tracker(ngx_watchfire_t *module, ngx_cycle_t *cycle);

/* Adds the shared memory for module->paths. `tag` is the nginx module. */
ngx_int_t ngx_watchfire_add_path_zone(ngx_conf_t *cf, ngx_watchfire_t *module, void *tag);

/* Finds the upstreams that the table's writes since the last poll have affected. */
void ngx_watchfire_poll(ngx_watchfire_t *module, uint64_t now_ns);

/* Applies the table to the peers of `upstream`. */
void ngx_watchfire_mark(ngx_watchfire_upstream_t *upstream);

/* Does the same for a caller that holds the lock of the marks. */
void ngx_watchfire_mark_locked(ngx_watchfire_upstream_t *upstream);

void ngx_watchfire_lock_marks(ngx_watchfire_upstream_t *upstream);
void ngx_watchfire_unlock_marks(const ngx_watchfire_upstream_t *upstream);

/* Leaves the peers to nginx's own failure handling until the stale table is fresh again. */
void ngx_watchfire_open_upstream(ngx_watchfire_upstream_t *upstream);

/* ngx_watchfire_reports.c */

/* Allocates the shared memory for the outcomes of `peers`. */
ngx_int_t ngx_watchfire_allocate_outcomes(ngx_conf_t *cf, ngx_watchfire_t *module, ngx_uint_t peers);

/* Adds the shared memory for the counters. `tag` is the nginx module. */
ngx_int_t ngx_watchfire_add_report_zone(ngx_conf_t *cf, ngx_watchfire_t *module, ngx_str_t *name,
                                        void *tag);

/* Records the try of `connection`, and sends a report if one is due. Call it before the balancing
 * method releases the peer. */
void ngx_watchfire_record_try(ngx_watchfire_upstream_t *upstream, const ngx_peer_connection_t *connection,
                              const ngx_watchfire_try_t *ended);

/* ngx_watchfire_worker.c */

/* Opens the table and starts the worker's timer. */
void ngx_watchfire_start(ngx_watchfire_t *module, ngx_cycle_t *cycle);

/* ngx_watchfire_status.c */

/* Returns the status document in one buffer, or NULL if memory is exhausted.
 * `http` and `stream` may be NULL. */
ngx_buf_t *ngx_watchfire_status(ngx_pool_t *pool, ngx_watchfire_t *http,
                                ngx_watchfire_t *stream);

#pragma GCC visibility pop

static ngx_inline uint64_t
ngx_watchfire_wall_ms(void)
{
    struct timeval now;

    ngx_gettimeofday(&now);
    return (uint64_t) now.tv_sec * 1000 + (uint64_t) now.tv_usec / 1000;
}

/* Returns the outcomes of the peer with `sockaddr`. Two peers can have the same address, and
 * `resolve` can reuse the memory of a peer, so the key covers both. */
static ngx_inline watchfire_outcomes *
ngx_watchfire_get_outcomes(const ngx_watchfire_t *module, const struct sockaddr *sockaddr)
{
    uint64_t address;

    ngx_memcpy(&address, sockaddr, sizeof(address));
    return watchfire_find_outcomes(module->outcomes, module->outcome_slots, address ^ (uintptr_t) sockaddr);
}

/* Marks the peers of `upstream` again if their entries, their tries or the peers themselves have changed. */
static ngx_inline void
ngx_watchfire_update(ngx_watchfire_upstream_t *upstream)
{
    ngx_watchfire_t *module = upstream->module;

    if (ngx_current_msec - module->polled_ms >= NGX_WATCHFIRE_POLL_MS) {
        ngx_watchfire_poll(module, watchfire_now_ns());
    }
    if (module->table_version != upstream->marked_table_version
        || *upstream->peers_version != upstream->marked_peers_version
        || ((upstream->has_new_tries || upstream->marks->is_for_overflow)
            && ngx_current_msec - upstream->marked_ms >= NGX_WATCHFIRE_POLL_MS))
    {
        ngx_watchfire_mark(upstream);
    }
}

#endif
