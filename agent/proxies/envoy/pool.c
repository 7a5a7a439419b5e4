#include "pool.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "log.h"
#include "settings.h"
#include "tables.h"

#define MILLISECOND_NS UINT64_C(1000000)
/* The shortest time between two evaluations of a pool. Without it, a table that changes constantly
 * would make the check of each host evaluate all the others. */
#define EVALUATION_GAP_MIN_NS (20 * MILLISECOND_NS)
#define EVALUATION_GAP_MAX_NS (1000 * MILLISECOND_NS)
/* The shortest time between two flushes, each of which visits every host of every pool. */
#define FLUSH_GAP_MIN_NS (20 * MILLISECOND_NS)
/* The time after which the timer reports a deferred result. Each new host restarts it. */
#define DEFERRAL_NS (250 * MILLISECOND_NS)
#define UNMATCHED_SCAN_GAP_NS (1000 * MILLISECOND_NS)
#define UNMATCHED_LISTED_MAX 20
#define UNMATCHED_ADDRESS_BYTES_MAX 64

struct host {
    struct pool *pool;
    /* The position in the arrays of the pool. */
    size_t index;
    void *scheduler;
    bool was_checked;
    bool is_deferred;
    envoy_health reported;
    char address[];
};

struct pool {
    struct settings settings;
    struct table *table;

    /* Parallel arrays, because watchfire_route takes the last two. */
    struct host **hosts;
    watchfire_server *servers;
    uint8_t *usages;
    size_t count;
    size_t capacity;

    /* The last evaluation, and the changes to the table and the hosts since then. */
    watchfire_tracker *tracker;
    uint64_t evaluated_at_ns;
    bool is_in_panic;
    bool has_usable_host;
    bool has_new_entries;
    bool has_new_hosts;
    bool has_lost_hosts;

    /* The number of hosts that were last reported as healthy or degraded. */
    size_t serving;
    /* 0 if no result is deferred. */
    uint64_t deferred_until_ns;
    /* The number of older pools with the same cluster name, which this pool is about to replace. */
    size_t predecessors;
    TAILQ_ENTRY(pool) link;

    uint64_t scan_at_ns;
    /* The sum of the hashes of the unmatched addresses that were last logged. */
    uint64_t unmatched_digest;
};

/* Every pool, oldest first. */
static TAILQ_HEAD(pool_list, pool) pools = TAILQ_HEAD_INITIALIZER(pools);
/* No pool has an earlier `deferred_until_ns`. 0 if no result is deferred. */
static uint64_t flush_due_ns;
static uint64_t flushed_at_ns;

static bool is_same_cluster(const struct pool *a, const struct pool *b) {
    return strcmp(a->settings.cluster, b->settings.cluster) == 0;
}

struct pool *pool_new(envoy_buffer json) {
    struct settings settings;
    if (!settings_parse(&settings, json)) {
        return NULL;
    }
    struct pool *pool = calloc(1, sizeof *pool);
    if (pool) {
        pool->settings = settings;
        pool->table = table_acquire(settings.table);
    }
    if (!pool || !pool->table) {
        log_line(ENVOY_ERROR, settings.cluster, "failed to create the checker: out of memory");
        settings_free(&settings);
        free(pool);
        return NULL;
    }
    for (struct pool *older = TAILQ_FIRST(&pools); older; older = TAILQ_NEXT(older, link)) {
        pool->predecessors += is_same_cluster(older, pool);
    }
    pool->tracker = watchfire_tracker_new();
    TAILQ_INSERT_TAIL(&pools, pool, link);
    return pool;
}

void pool_free(struct pool *pool) {
    for (struct pool *newer = TAILQ_NEXT(pool, link); newer; newer = TAILQ_NEXT(newer, link)) {
        newer->predecessors -= is_same_cluster(newer, pool);
    }
    TAILQ_REMOVE(&pools, pool, link);
    table_release(pool->table);
    watchfire_tracker_free(pool->tracker);
    settings_free(&pool->settings);
    free(pool->hosts);
    free(pool->servers);
    free(pool->usages);
    free(pool);
}

/* Makes space for one more host. Returns false if memory is exhausted. */
static bool reserve_host(struct pool *pool) {
    if (pool->count < pool->capacity) {
        return true;
    }
    size_t capacity = pool->capacity ? 2 * pool->capacity : 8;
    struct host **hosts = realloc(pool->hosts, capacity * sizeof *hosts);
    if (!hosts) {
        return false;
    }
    pool->hosts = hosts;
    watchfire_server *servers = realloc(pool->servers, capacity * sizeof *servers);
    if (!servers) {
        return false;
    }
    pool->servers = servers;
    uint8_t *usages = realloc(pool->usages, capacity);
    if (!usages) {
        return false;
    }
    pool->usages = usages;
    pool->capacity = capacity;
    return true;
}

struct host *pool_add_host(struct pool *pool, void *envoy_session) {
    envoy_buffer address;
    if (!envoy_dynamic_module_callback_health_checker_get_host_address(envoy_session, &address)) {
        address = (envoy_buffer){"", 0};
    }
    struct host *host = reserve_host(pool) ? calloc(1, sizeof *host + address.length + 1) : NULL;
    if (!host) {
        log_line(ENVOY_ERROR, pool->settings.cluster, "failed to add the host %.*s: out of memory",
                 (int)address.length, address.bytes);
        return NULL;
    }
    memcpy(host->address, address.bytes, address.length);
    host->pool = pool;
    host->index = pool->count++;
    host->scheduler = envoy_dynamic_module_callback_health_checker_scheduler_new(envoy_session);
    host->reported = ENVOY_UNHEALTHY;
    pool->hosts[host->index] = host;
    pool->servers[host->index] = settings_describe_host(&pool->settings, host->address);
    pool->usages[host->index] = WATCHFIRE_USE;
    pool->has_new_hosts = true;
    if (pool->deferred_until_ns) {
        pool->deferred_until_ns = watchfire_now_ns() + DEFERRAL_NS;
    }
    return host;
}

void pool_remove_host(struct host *host) {
    struct pool *pool = host->pool;
    size_t last = --pool->count;
    pool->hosts[host->index] = pool->hosts[last];
    pool->servers[host->index] = pool->servers[last];
    pool->usages[host->index] = pool->usages[last];
    pool->hosts[host->index]->index = host->index;
    pool->has_lost_hosts = true;
    pool->serving -= host->reported != ENVOY_UNHEALTHY;
    envoy_dynamic_module_callback_health_checker_scheduler_delete(host->scheduler);
    free(host);
}

/* Logs the hosts that match no origin, if they differ from those that were last logged. */
static void log_unmatched(struct pool *pool, const watchfire_table *table, uint64_t now_ns) {
    char list[UNMATCHED_LISTED_MAX * (UNMATCHED_ADDRESS_BYTES_MAX + sizeof ", ")] = "";
    size_t length = 0, unmatched = 0;
    uint64_t digest = 0;
    for (size_t i = 0; i < pool->count; i++) {
        char name[WATCHFIRE_NAME_BYTES];
        if (watchfire_match(table, &pool->servers[i], now_ns, name, NULL) > 0) {
            continue;
        }
        digest += watchfire_hash(pool->servers[i].address.bytes, pool->servers[i].address.length);
        if (unmatched++ < UNMATCHED_LISTED_MAX) {
            length += (size_t)snprintf(list + length, sizeof list - length, "%s%.*s",
                                       length ? ", " : "", UNMATCHED_ADDRESS_BYTES_MAX,
                                       pool->hosts[i]->address);
        }
    }
    if (digest == pool->unmatched_digest) {
        return;
    }
    pool->unmatched_digest = digest;
    if (unmatched == 0) {
        log_line(ENVOY_INFO, pool->settings.cluster, "every host matches an origin");
        return;
    }
    log_line(ENVOY_WARNING, pool->settings.cluster,
             "%zu of %zu hosts match no origin and are always healthy: %s%s", unmatched,
             pool->count, list, unmatched > UNMATCHED_LISTED_MAX ? ", ..." : "");
}

/* Applies the pool rule to all hosts, unless the last results are recent enough. */
static void evaluate(struct pool *pool, uint64_t now_ns) {
    const watchfire_table *table = table_open(pool->table, now_ns);
    pool->has_new_entries |=
        watchfire_tracker_poll(pool->tracker, table, now_ns, NULL) != WATCHFIRE_NO_CHANGE;
    bool has_changed = pool->has_new_entries || pool->has_lost_hosts;
    uint64_t gap_ns = has_changed ? EVALUATION_GAP_MIN_NS : EVALUATION_GAP_MAX_NS;
    if (!pool->has_new_hosts && now_ns < pool->evaluated_at_ns + gap_ns) {
        return;
    }
    if (pool->has_new_hosts || pool->has_lost_hosts) {
        watchfire_tracker_watch(pool->tracker, pool, pool->servers, pool->count);
    }
    bool is_in_panic = watchfire_route(table, pool->servers, pool->count, now_ns,
                                       &pool->settings.rule, pool->usages) == 1;
    if (is_in_panic && !pool->is_in_panic) {
        log_line(ENVOY_WARNING, pool->settings.cluster,
                 "entered panic mode: too few hosts are usable, so Down hosts receive requests");
    } else if (!is_in_panic && pool->is_in_panic) {
        log_line(ENVOY_INFO, pool->settings.cluster, "left panic mode");
    }
    pool->is_in_panic = is_in_panic;
    pool->has_usable_host = false;
    for (size_t i = 0; i < pool->count && !pool->has_usable_host; i++) {
        pool->has_usable_host = pool->usages[i] != WATCHFIRE_DO_NOT_USE;
    }
    pool->has_new_entries = pool->has_new_hosts = pool->has_lost_hosts = false;
    if (table && pool->count > 0 && now_ns >= pool->scan_at_ns) {
        pool->scan_at_ns = now_ns + UNMATCHED_SCAN_GAP_NS;
        log_unmatched(pool, table, now_ns);
    }
    /* The gap starts now, so that an evaluation that takes longer than the gap is not repeated. */
    pool->evaluated_at_ns = watchfire_now_ns();
}

/* Returns the health to report for `host`, from the last evaluation. */
static envoy_health decide_health(const struct host *host) {
    const struct pool *pool = host->pool;
    switch (pool->usages[host->index]) {
    case WATCHFIRE_USE:
        return ENVOY_HEALTHY;
    case WATCHFIRE_TRY_LAST:
        return ENVOY_DEGRADED;
    default:
        /* Envoy checks each host on its own timer. The last serving host stays until its
         * replacement has been checked, because Envoy would reject every request in between. */
        return pool->serving == 1 && pool->has_usable_host ? host->reported : ENVOY_UNHEALTHY;
    }
}

static void report(struct host *host) {
    envoy_health health = decide_health(host);
    host->pool->serving -= host->reported != ENVOY_UNHEALTHY;
    host->pool->serving += health != ENVOY_UNHEALTHY;
    host->reported = health;
    host->is_deferred = false;
    envoy_dynamic_module_callback_health_checker_scheduler_report(host->scheduler, health);
}

static void defer(struct host *host, uint64_t now_ns) {
    host->is_deferred = true;
    if (host->pool->deferred_until_ns == 0) {
        host->pool->deferred_until_ns = now_ns + DEFERRAL_NS;
    }
    if (flush_due_ns == 0) {
        flush_due_ns = host->pool->deferred_until_ns;
    }
}

/* Reports the deferred results of the pools that are due by `due_ns`.
 *
 * Envoy 1.40 queues each result. When a result completes the warming of a cluster, Envoy frees the
 * cluster that it replaces, and crashes if a check of that cluster is answered later in the queue.
 * Envoy ignores a result that no check is waiting for, so this function first queues a spare
 * result for every host of the older pools. If such a host is checked before the queue is
 * processed, the spare result answers the check in time, and the late result is ignored. */
static void flush(uint64_t now_ns, uint64_t due_ns) {
    struct pool *pool, *newest_due = NULL;
    flush_due_ns = 0;
    for (pool = TAILQ_FIRST(&pools); pool; pool = TAILQ_NEXT(pool, link)) {
        uint64_t until_ns = pool->deferred_until_ns;
        if (until_ns > due_ns) {
            flush_due_ns = flush_due_ns && flush_due_ns < until_ns ? flush_due_ns : until_ns;
        } else if (until_ns) {
            newest_due = pool;
        }
    }
    if (!newest_due) {
        return;
    }
    const struct pool *end = TAILQ_NEXT(newest_due, link);
    for (pool = TAILQ_FIRST(&pools); pool != end; pool = TAILQ_NEXT(pool, link)) {
        if (pool->deferred_until_ns > due_ns) {
            continue;
        }
        pool->deferred_until_ns = 0;
        evaluate(pool, now_ns);
        for (size_t i = 0; i < pool->count; i++) {
            struct host *host = pool->hosts[i];
            if (host->is_deferred) {
                report(host);
            } else if (host->was_checked && pool != newest_due) {
                envoy_dynamic_module_callback_health_checker_scheduler_report(host->scheduler,
                                                                              decide_health(host));
            }
        }
    }
    flushed_at_ns = watchfire_now_ns();
}

void pool_check_host(struct host *host, uint64_t now_ns) {
    if (!host->was_checked) {
        host->was_checked = true;
        defer(host, now_ns);
        return;
    }
    /* If a new cluster also waits for DNS or secrets, a later result completes its warming. */
    if (host->pool->predecessors > 0) {
        defer(host, now_ns);
    } else {
        evaluate(host->pool, now_ns);
        report(host);
    }
    /* A timer of Envoy has fired, so Envoy is not in the middle of adding hosts to any pool. */
    if (flush_due_ns && now_ns >= flushed_at_ns + FLUSH_GAP_MIN_NS) {
        flush(now_ns, UINT64_MAX);
    }
}

uint64_t pools_deferred_until_ns(void) {
    uint64_t earliest_ns = flushed_at_ns + FLUSH_GAP_MIN_NS;
    return flush_due_ns && flush_due_ns < earliest_ns ? earliest_ns : flush_due_ns;
}

void pools_report_deferred(uint64_t now_ns) {
    if (flush_due_ns && now_ns >= pools_deferred_until_ns()) {
        flush(now_ns, now_ns);
    }
}
