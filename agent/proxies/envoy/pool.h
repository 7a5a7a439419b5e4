/* The hosts of one cluster, and the health that the table and the pool rule give each of them.
 * The caller serializes all calls. */
#ifndef WATCHFIRE_ENVOY_POOL_H
#define WATCHFIRE_ENVOY_POOL_H

#include <stdatomic.h>
#include <stdint.h>
#include <sys/queue.h>

#include "abi.h"
#include "settings.h"

#define MILLISECOND_NS UINT64_C(1000000)
#define SECOND_NS (1000 * MILLISECOND_NS)

/* The state of a host's check. See results.h. */
enum check { CHECK_NOT_STARTED, CHECK_ANSWERED, CHECK_DEFERRED, CHECK_HELD };

/* The logger's knowledge of a host, beside its outcomes. Any thread may access it. */
struct tries {
    /* The number of tries in a row that have failed to connect. */
    atomic_uint unconnected;
    /* The try state that the host's pool knows, or is about to learn. */
    atomic_uchar known_state;
};

struct host {
    struct pool *pool;
    /* The position in the arrays of the pool. */
    size_t index;
    LIST_ENTRY(host) bucket_link;
    LIST_ENTRY(host) age_link;
    /* The name that table_find_by_host_name returned, or NULL. */
    json_t *found_origin;
    /* Whether the host matches an origin without `found_origin`. */
    bool is_matched;
    /* The time until which this new host may wait for its first verdict, or 0. */
    uint64_t waits_until_ns;
    /* Whether a running agent had an entry for the host at the last evaluation. */
    bool is_checked;
    /* Both are NULL until the logger has seen a bad try. */
    watchfire_outcomes *outcomes;
    struct tries *tries;
    /* The time until which the count of failed connections applies. */
    uint64_t unconnected_until_ns;

    void *scheduler;
    enum check check;
    /* The time at which `check` was last set. */
    uint64_t check_changed_ns;
    /* The time from the previous result to the last check, or 0 before the second check. */
    uint64_t interval_ns;
    envoy_health reported;
    /* Whether the last two results were equal. */
    bool is_confirmed;
    char address[];
};

struct pool {
    struct settings settings;
    struct table *table;

    /* Parallel arrays, because watchfire_rank takes the last two. */
    struct host **hosts;
    watchfire_server *servers;
    watchfire_member *members;
    size_t count;
    size_t capacity;
    LIST_HEAD(host_list, host) newest_first;
    bool needs_announcement;
    /* The number of hosts at the start, or the last number of checked hosts other than 0. */
    size_t usual_count;
    /* The time from which a restarted agent should know all hosts, or UINT64_MAX without an agent. */
    uint64_t announced_at_ns;

    /* The last evaluation, and the changes to the table and the hosts since then. */
    watchfire_tracker *tracker;
    uint64_t evaluated_at_ns;
    watchfire_removals removals;
    bool watches_tries;
    bool is_in_panic;
    bool has_usable_host;
    /* Whether the connections to all usable primary hosts fail. */
    bool is_unreachable;
    /* Bit sets of the chunks of hosts that must be looked up and matched again. */
    uint64_t chunks_to_route;
    uint64_t chunks_to_match;
    bool has_new_hosts;
    bool has_lost_hosts;
    /* Whether a result can change without a write that the tracker reports. */
    bool needs_polling;

    /* The number of hosts that were last reported as healthy or degraded. */
    size_t serving;
    bool has_results;
    /* Whether the health of a host with a held check may have changed. */
    bool is_dirty;
    /* 0 if no result is deferred. */
    uint64_t deferred_until_ns;
    /* The longest time for which a check is held, and the time at which all are next answered. */
    uint64_t hold_ns;
    uint64_t refresh_at_ns;
    /* The numbers of older and newer pools with the same cluster name. The newest pool is about to
     * replace the others. */
    size_t predecessors;
    size_t successors;
    TAILQ_ENTRY(pool) link;

    uint64_t scan_at_ns;
    /* The sum of the hashes of the unmatched addresses that were last logged. */
    uint64_t unmatched_digest;
    /* The number of hosts that matched an origin in the last scan. */
    size_t matched;
    /* The last error of a failure report that was logged. */
    int report_error;
};

static inline bool pool_uses(const struct pool *pool, size_t index) {
    return pool->members[index].rank < WATCHFIRE_RANK_LAST_RESORT;
}

/* Every pool, oldest first. */
extern TAILQ_HEAD(pool_list, pool) pools;

/* Creates a pool from its `health_checker_config`. On failure, logs the cause and returns NULL. */
struct pool *pool_new(envoy_buffer json);

/* Frees a pool, which must have no hosts. */
void pool_free(struct pool *pool);

/* Adds the host of `envoy_session`. On failure, logs the cause and returns NULL. */
struct host *pool_add_host(struct pool *pool, void *envoy_session);

void pool_remove_host(struct host *host);

/* Returns the newest host with `address` in a pool of `cluster`, or in any pool if `cluster` is
 * NULL. Returns NULL if there is none. */
struct host *pools_find_host(const char *cluster, const char *address);

/* Reports the matched hosts for `watchfire doctor` if that is due. Returns the next such time. */
uint64_t pools_send_heartbeats(uint64_t now_ns);

/* Announces the addresses of the pools whose hosts have changed. */
void pools_announce(void);

/* Records that the logger has seen a failure of `host`, or a change of its try state. The pointers must stay
 * valid. Returns whether the pool must be evaluated again. */
bool pool_record_tries(struct host *host, watchfire_outcomes *outcomes, struct tries *tries,
                       bool is_connect_failure, uint64_t now_ns);

/* Applies the pool rule to all hosts, unless the last results are recent enough. */
void pool_evaluate(struct pool *pool, uint64_t now_ns);

/* Returns the health to report for `host`, from the last evaluation. */
envoy_health pool_decide_health(const struct host *host);

#endif
