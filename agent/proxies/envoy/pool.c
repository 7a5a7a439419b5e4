#include "pool.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "log.h"
#include "tables.h"

#define BUCKETS 16384
/* A pool's hosts are divided into chunks, so that a write to the table costs only one chunk. */
#define CHUNKS 64
#define ALL_CHUNKS UINT64_MAX
/* The shortest time between two evaluations of a pool. Without it, a table that changes constantly
 * would make the check of each host evaluate all the others. */
#define EVALUATION_GAP_MIN_NS (20 * MILLISECOND_NS)
#define EVALUATION_GAP_MAX_NS (1000 * MILLISECOND_NS)
#define UNMATCHED_SCAN_GAP_NS (1000 * MILLISECOND_NS)
#define HEARTBEAT_INTERVAL_NS (2 * SECOND_NS)
/* The agent checks 64 addresses of a name. The others replace denied ones, and reveal the excess. */
#define ANNOUNCED_HOSTS_MAX 128
/* The time in which a restarted agent receives the announcements again. */
#define RECONNECTION_NS (5 * SECOND_NS)
/* A host is unreachable after this many failed connections in a row, for this long after their report. */
#define UNREACHABLE_TRIES 3
#define UNREACHABLE_NS (2 * SECOND_NS)
#define UNMATCHED_LISTED_MAX 20
#define UNMATCHED_ADDRESS_BYTES_MAX 64

struct pool_list pools = TAILQ_HEAD_INITIALIZER(pools);
/* The hosts of all pools by the hash of their address, newest first. */
static LIST_HEAD(bucket, host) buckets[BUCKETS];

static struct bucket *find_bucket(const char *address) {
    return &buckets[watchfire_hash(address, strlen(address)) % BUCKETS];
}

struct host *pools_find_host(const char *cluster, const char *address) {
    struct host *host = LIST_FIRST(find_bucket(address));
    while (host && (strcmp(host->address, address) != 0 ||
                    (cluster && strcmp(host->pool->settings.cluster, cluster) != 0))) {
        host = LIST_NEXT(host, bucket_link);
    }
    return host;
}

static bool is_same_cluster(const struct pool *a, const struct pool *b) {
    return strcmp(a->settings.cluster, b->settings.cluster) == 0;
}

/* Returns whether `pool` is the newest one of its cluster that has hosts, or else the oldest. Envoy
 * keeps the checker of a rejected update, but never gives it a host. */
static bool represents_cluster(const struct pool *pool) {
    const struct pool *newer = pool->successors ? TAILQ_NEXT(pool, link) : NULL;
    while (newer && !(newer->count > 0 && is_same_cluster(newer, pool))) {
        newer = TAILQ_NEXT(newer, link);
    }
    return !newer && (pool->count > 0 || !pool->predecessors);
}

uint64_t pools_send_heartbeats(uint64_t now_ns) {
    static uint64_t due_ns;
    if (now_ns >= due_ns) {
        due_ns = now_ns + HEARTBEAT_INTERVAL_NS;
        for (struct pool *pool = TAILQ_FIRST(&pools); pool; pool = TAILQ_NEXT(pool, link)) {
            table_count_hosts(pool->table, represents_cluster(pool) ? pool->count : 0, pool->matched);
        }
        tables_send_heartbeats(now_ns);
    }
    return due_ns;
}

static bool has_pending_announcements;

static void request_announcement(struct pool *pool) {
    pool->needs_announcement = has_pending_announcements = true;
    tables_expedite_links();
}

void pools_announce(void) {
    struct pool *pool = has_pending_announcements ? TAILQ_FIRST(&pools) : NULL;
    for (; pool; pool = TAILQ_NEXT(pool, link)) {
        if (!pool->needs_announcement || !represents_cluster(pool)) {
            continue;
        }
        /* A server without an address announces that the cluster is empty. */
        watchfire_server servers[ANNOUNCED_HOSTS_MAX] = {0};
        size_t count = 0;
        for (const struct host *host = LIST_FIRST(&pool->newest_first);
             host && count < ANNOUNCED_HOSTS_MAX; host = LIST_NEXT(host, age_link)) {
            servers[count++] = pool->servers[host->index];
        }
        table_announce(pool->table, pool->settings.cluster, servers, count ? count : 1);
        pool->needs_announcement = false;
    }
    has_pending_announcements = false;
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
        older->successors += is_same_cluster(older, pool);
    }
    pool->hold_ns = settings.hold_seconds * SECOND_NS;
    pool->tracker = watchfire_tracker_new();
    TAILQ_INSERT_TAIL(&pools, pool, link);
    return pool;
}

void pool_free(struct pool *pool) {
    for (struct pool *newer = TAILQ_NEXT(pool, link); newer; newer = TAILQ_NEXT(newer, link)) {
        if (is_same_cluster(newer, pool)) {
            newer->predecessors--;
            request_announcement(newer);
        }
    }
    for (struct pool *older = TAILQ_FIRST(&pools); older != pool; older = TAILQ_NEXT(older, link)) {
        if (is_same_cluster(older, pool)) {
            older->successors--;
            request_announcement(older);
        }
    }
    if (!pool->predecessors && !pool->successors) {
        table_announce(pool->table, pool->settings.cluster, NULL, 0);
    }
    TAILQ_REMOVE(&pools, pool, link);
    table_release(pool->table);
    watchfire_tracker_free(pool->tracker);
    settings_free(&pool->settings);
    free(pool->hosts);
    free(pool->servers);
    free(pool->members);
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
    watchfire_member *members = realloc(pool->members, capacity * sizeof *members);
    if (!members) {
        return false;
    }
    pool->members = members;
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
    pool->members[host->index] = (watchfire_member){.weight = 1, .rank = WATCHFIRE_RANK_PREFERRED};
    pool->has_new_hosts = true;
    const struct host *known = pools_find_host(pool->settings.cluster, host->address);
    if (known) {
        host->outcomes = known->outcomes;
        host->tries = known->tries;
    }
    /* A host is new if it joins a running cluster, which the replacement of a cluster is too. */
    if (pool->settings.new_host_wait_seconds && (pool->has_results || pool->predecessors)) {
        uint64_t until_ns = watchfire_now_ns() + pool->settings.new_host_wait_seconds * SECOND_NS;
        host->waits_until_ns = known ? known->waits_until_ns : until_ns;
    }
    LIST_INSERT_HEAD(find_bucket(host->address), host, bucket_link);
    LIST_INSERT_HEAD(&pool->newest_first, host, age_link);
    request_announcement(pool);
    return host;
}

void pool_remove_host(struct host *host) {
    struct pool *pool = host->pool;
    size_t last = --pool->count;
    pool->hosts[host->index] = pool->hosts[last];
    pool->servers[host->index] = pool->servers[last];
    pool->members[host->index] = pool->members[last];
    pool->hosts[host->index]->index = host->index;
    pool->has_lost_hosts = true;
    pool->serving -= host->reported != ENVOY_UNHEALTHY;
    envoy_dynamic_module_callback_health_checker_scheduler_delete(host->scheduler);
    LIST_REMOVE(host, bucket_link);
    LIST_REMOVE(host, age_link);
    request_announcement(pool);
    json_decref(host->found_origin);
    free(host);
}

static size_t chunk_size(const struct pool *pool) {
    return pool->count / CHUNKS + 1;
}

/* Returns the number of hosts in the chunk that begins at the index `first`. */
static size_t chunk_length(const struct pool *pool, size_t first) {
    return pool->count - first < chunk_size(pool) ? pool->count - first : chunk_size(pool);
}

/* The chunks that the current poll of a tracker has reported. */
static uint64_t polled_chunks;

static void record_chunk(void *chunk) {
    polled_chunks |= UINT64_C(1) << (uintptr_t)chunk;
}

/* Returns whether `host` matches an origin, if necessary one that is named after a host name. */
static bool match_host(struct host *host, const watchfire_table *table, uint64_t now_ns) {
    struct pool *pool = host->pool;
    watchfire_server *server = &pool->servers[host->index];
    json_t *previous = host->found_origin;
    host->found_origin = NULL;
    if (previous) {
        server->origin = (watchfire_name){0};
    }
    char name[WATCHFIRE_NAME_BYTES];
    bool is_matched = host->is_matched = watchfire_match(table, server, now_ns, name, NULL) > 0;
    if (!is_matched && server->origin.length == 0) {
        json_t *found = table_find_by_host_name(pool->table, server, pool->count == 1, now_ns);
        host->found_origin = found;
        server->origin = (watchfire_name){json_string_value(found), json_string_length(found)};
        is_matched = found && watchfire_match(table, server, now_ns, name, NULL) > 0;
        pool->needs_polling = true;
    }
    pool->has_new_hosts |= previous != host->found_origin && !json_equal(previous, host->found_origin);
    json_decref(previous);
    return is_matched;
}

/* Matches all hosts. Logs the unmatched ones, if they differ from those that were last logged. */
static void match_hosts(struct pool *pool, const watchfire_table *table, uint64_t now_ns) {
    char list[UNMATCHED_LISTED_MAX * (UNMATCHED_ADDRESS_BYTES_MAX + sizeof ", ")] = "";
    size_t length = 0, unmatched = 0;
    uint64_t digest = 0;
    for (size_t i = 0; i < pool->count; i++) {
        bool is_unchanged = !(pool->chunks_to_match >> (i / chunk_size(pool)) & 1);
        if ((is_unchanged && pool->hosts[i]->is_matched) || match_host(pool->hosts[i], table, now_ns)) {
            continue;
        }
        if (pool->settings.keeps_removed_hosts && pool->hosts[i]->waits_until_ns) {
            /* The agent is about to receive the announcement of this host. */
            continue;
        }
        digest += watchfire_hash(pool->servers[i].address.bytes, pool->servers[i].address.length);
        if (unmatched++ < UNMATCHED_LISTED_MAX) {
            length += (size_t)snprintf(list + length, sizeof list - length, "%s%.*s",
                                       length ? ", " : "", UNMATCHED_ADDRESS_BYTES_MAX,
                                       pool->hosts[i]->address);
        }
    }
    pool->matched = pool->count - unmatched;
    pool->chunks_to_match = 0;
    if (digest == pool->unmatched_digest) {
        return;
    }
    pool->unmatched_digest = digest;
    if (unmatched == 0) {
        log_line(ENVOY_INFO, pool->settings.cluster, "every host matches an origin");
        return;
    }
    log_line(ENVOY_WARNING, pool->settings.cluster,
             "%zu of %zu hosts match no origin and are %s: %s%s", unmatched, pool->count,
             pool->settings.keeps_removed_hosts ? "used only as a last resort" : "always healthy",
             list, unmatched > UNMATCHED_LISTED_MAX ? ", ..." : "");
}

/* Returns whether `usable` hosts are enough for the pool rule, even if no host is drained. */
static bool is_enough(const struct pool *pool, size_t usable) {
    const watchfire_rule *rule = &pool->settings.rule;
    return usable >= rule->at_least && 100 * usable >= pool->count * rule->share_percent;
}

/* Returns every host to service, and discards the lookups in the chunks that have changed. */
static void reset_members(struct pool *pool) {
    for (size_t first = 0; first < pool->count; first += chunk_size(pool), pool->chunks_to_route >>= 1) {
        for (size_t i = first, end = first + chunk_length(pool, first); i < end; i++) {
            pool->members[i].state = WATCHFIRE_IN_SERVICE;
            pool->members[i].is_looked_up &= !(pool->chunks_to_route & 1);
        }
    }
    pool->chunks_to_route = 0;
}

static const watchfire_outcomes *find_outcomes(void *pool, size_t index) {
    return ((const struct pool *)pool)->hosts[index]->outcomes;
}

static watchfire_evaluation rank(struct pool *pool, const watchfire_table *table, bool has_all_rules,
                                 uint64_t now_ns) {
    const watchfire_ranking ranking = {.rule = pool->settings.rule,
                                       .removals = has_all_rules ? &pool->removals : NULL,
                                       .find_outcomes = find_outcomes,
                                       .context = pool,
                                       .avoids = has_all_rules,
                                       .ejects = has_all_rules,
                                       .has_own_panic_mode = pool->settings.has_envoy_panic};
    return watchfire_rank(&ranking, table, pool->servers, pool->members, pool->count, now_ns);
}

static bool is_preferred(const struct pool *pool, size_t index) {
    const watchfire_member *member = &pool->members[index];
    return member->rank == WATCHFIRE_RANK_PREFERRED && member->state == WATCHFIRE_IN_SERVICE;
}

/* Excludes the new hosts that have no verdict yet, if the other hosts satisfy the pool rule. A host
 * stops waiting once it has a verdict, its time is over or the agent is not running. */
static void exclude_new_hosts(struct pool *pool, const watchfire_table *table, uint64_t now_ns) {
    bool is_fresh = table && watchfire_fresh(table, now_ns, NULL);
    size_t usable = 0;
    for (size_t i = 0; i < pool->count; i++) {
        struct host *host = pool->hosts[i];
        char name[WATCHFIRE_NAME_BYTES];
        watchfire_answer answer;
        if (!is_fresh || now_ns >= host->waits_until_ns ||
            (watchfire_match(table, &pool->servers[i], now_ns, name, &answer) > 0 &&
             answer.verdict != WATCHFIRE_UNKNOWN && answer.verdict != WATCHFIRE_BUSY)) {
            host->waits_until_ns = 0;
            usable += is_preferred(pool, i);
        }
        pool->needs_polling |= host->waits_until_ns != 0;
    }
    bool has_enough = !pool->is_in_panic && usable > 0 && is_enough(pool, usable);
    for (size_t i = 0; i < pool->count && has_enough; i++) {
        if (pool->hosts[i]->waits_until_ns) {
            pool->members[i].state = WATCHFIRE_WITHHELD;
        }
    }
}

/* Envoy keeps a host that DNS has removed until its check fails, which an unchecked host never
 * would. Such a host is therefore excluded if the checked ones satisfy the pool rule, or if the pool
 * has its usual number of usable hosts among the newer ones. */
static void retire_unchecked_hosts(struct pool *pool, const watchfire_table *table, uint64_t now_ns) {
    bool is_fresh = table && watchfire_fresh(table, now_ns, NULL);
    size_t checked = 0, usable = 0, newer = 0;
    for (size_t i = 0; i < pool->count; i++) {
        char name[WATCHFIRE_NAME_BYTES];
        struct host *host = pool->hosts[i];
        host->is_checked = is_fresh && watchfire_match(table, &pool->servers[i], now_ns, name, NULL) > 0;
        checked += host->is_checked;
        usable += host->is_checked && is_preferred(pool, i);
    }
    if (!is_fresh || pool->announced_at_ns == UINT64_MAX) {
        pool->announced_at_ns = is_fresh ? now_ns + RECONNECTION_NS : UINT64_MAX;
    }
    bool is_announced = now_ns >= pool->announced_at_ns;
    pool->needs_polling |= is_fresh && !is_announced;
    if (!pool->has_results || (checked && is_announced)) {
        pool->usual_count = pool->has_results ? checked : pool->count;
    }
    bool has_enough = is_announced && !pool->is_in_panic && usable > 0 && is_enough(pool, usable);
    for (const struct host *host = LIST_FIRST(&pool->newest_first); host;
         host = LIST_NEXT(host, age_link)) {
        if (!host->is_checked && (has_enough || newer >= pool->usual_count)) {
            pool->members[host->index].state = WATCHFIRE_WITHHELD;
        }
        newer += is_preferred(pool, host->index);
    }
}

bool pool_record_tries(struct host *host, watchfire_outcomes *outcomes, struct tries *tries,
                       bool is_connect_failure, uint64_t now_ns) {
    struct pool *pool = host->pool;
    host->outcomes = outcomes;
    host->tries = tries;
    if (is_connect_failure) {
        host->unconnected_until_ns = now_ns + UNREACHABLE_NS;
    } else if (!pool->watches_tries) {
        return false;
    }
    pool->chunks_to_route |= UINT64_C(1) << (host->index / chunk_size(pool));
    return true;
}

static bool fails_to_connect(const struct host *host) {
    return host->tries && atomic_load(&host->tries->unconnected) >= UNREACHABLE_TRIES;
}

/* Applies the try states of the last ranking. The module does not see the start of a try, so the retest of a
 * host lasts until the next evaluation. */
static void apply_try_states(struct pool *pool, bool is_stale, uint64_t now_ns) {
    for (size_t i = 0; i < pool->count; i++) {
        watchfire_member *member = &pool->members[i];
        const struct host *host = pool->hosts[i];
        if (!host->tries) {
            continue;
        }
        atomic_store(&host->tries->known_state, member->try_state);
        if (member->try_state == WATCHFIRE_TRIES_DUE_FOR_RETEST && member->is_ejected) {
            watchfire_begin_retest(host->outcomes, now_ns);
            pool->needs_polling = true;
        } else if (member->try_state == WATCHFIRE_TRIES_FAILING && member->rank == WATCHFIRE_RANK_TRY_LAST &&
                   (member->is_ejected || is_stale)) {
            /* By default, Envoy would still send a degraded host a part of the requests. */
            member->rank = WATCHFIRE_RANK_UNUSED;
        }
    }
}

/* While every usable primary host is unreachable, also uses the pool's last resorts. */
static void admit_refusing_hosts(struct pool *pool, uint64_t now_ns) {
    size_t usable = 0, reported = 0, unreachable = 0;
    for (size_t i = 0; i < pool->count; i++) {
        if (!pool_uses(pool, i)) {
            continue;
        }
        usable++;
        if (now_ns < pool->hosts[i]->unconnected_until_ns) {
            reported++;
            unreachable += fails_to_connect(pool->hosts[i]);
        }
    }
    /* Envoy does not reveal a host's priority, so the reachable hosts are taken for the backups. */
    size_t primaries = usable > pool->settings.backups ? usable - pool->settings.backups : 1;
    bool was_unreachable = pool->is_unreachable;
    pool->is_unreachable =
        watchfire_needs_last_resort(unreachable, primaries > unreachable ? primaries - unreachable : 0);
    for (size_t i = 0; i < pool->count && reported >= primaries; i++) {
        struct host *host = pool->hosts[i];
        if (!pool->members[i].is_last_resort) {
            continue;
        }
        /* The counts change without a write to the table. */
        pool->chunks_to_route = ALL_CHUNKS;
        if (!pool->is_unreachable || pool_uses(pool, i)) {
            continue;
        }
        if (!was_unreachable && host->tries) {
            atomic_store(&host->tries->unconnected, 0);
        }
        /* A host that still refuses connections would take the backups' share of the requests. */
        if (unreachable == usable || !fails_to_connect(host)) {
            pool->members[i].rank = WATCHFIRE_RANK_PREFERRED;
        }
    }
}

void pool_evaluate(struct pool *pool, uint64_t now_ns) {
    const watchfire_table *table = table_open(pool->table, now_ns);
    polled_chunks = 0;
    if (watchfire_tracker_poll(pool->tracker, table, now_ns, record_chunk) == WATCHFIRE_ALL_CHANGED ||
        pool->has_new_hosts || pool->has_lost_hosts) {
        polled_chunks = ALL_CHUNKS;
    }
    pool->chunks_to_route |= polled_chunks;
    pool->chunks_to_match |= polled_chunks;
    bool has_changed = pool->chunks_to_route != 0;
    uint64_t gap_ns = has_changed ? EVALUATION_GAP_MIN_NS : EVALUATION_GAP_MAX_NS;
    if (!pool->has_new_hosts &&
        (!(has_changed || pool->needs_polling) || now_ns < pool->evaluated_at_ns + gap_ns)) {
        return;
    }
    /* If the hosts are not matched now, a later evaluation must do so. */
    pool->needs_polling = !pool->has_new_hosts && now_ns < pool->scan_at_ns;
    if (table && pool->count > 0 && !pool->needs_polling) {
        pool->scan_at_ns = now_ns + UNMATCHED_SCAN_GAP_NS;
        match_hosts(pool, table, now_ns);
    }
    if (pool->has_new_hosts || pool->has_lost_hosts) {
        pool->chunks_to_route = ALL_CHUNKS;
        for (size_t chunk = 0, first = 0; chunk < CHUNKS; chunk++) {
            size_t length = chunk_length(pool, first);
            watchfire_tracker_watch(pool->tracker, (void *)chunk, pool->servers + first, length);
            first += length;
        }
    }
    /* The first ranking decides which hosts can be withheld. Avoidance must know them, so it waits for
     * the second, which repeats no lookup. */
    reset_members(pool);
    bool is_in_panic = rank(pool, table, false, now_ns).is_in_panic;
    if (is_in_panic && !pool->is_in_panic) {
        log_line(ENVOY_WARNING, pool->settings.cluster,
                 "entered panic mode: too few hosts are usable, so Down hosts receive requests");
    } else if (!is_in_panic && pool->is_in_panic) {
        log_line(ENVOY_INFO, pool->settings.cluster, "left panic mode");
    }
    pool->is_in_panic = is_in_panic;
    exclude_new_hosts(pool, table, now_ns);
    if (pool->settings.keeps_removed_hosts) {
        retire_unchecked_hosts(pool, table, now_ns);
    }
    watchfire_evaluation result = rank(pool, table, true, now_ns);
    pool->needs_polling |= result.is_temporary;
    pool->watches_tries = result.watches_tries;
    table_note_return(pool->table, pool->settings.cluster, &result, now_ns);
    admit_refusing_hosts(pool, now_ns);
    if (result.watches_tries) {
        apply_try_states(pool, result.awaits_failure, now_ns);
    }
    pool->is_dirty = true;
    pool->has_usable_host = false;
    for (size_t i = 0; i < pool->count && !pool->has_usable_host; i++) {
        pool->has_usable_host = pool_uses(pool, i);
    }
    pool->has_new_hosts = pool->has_lost_hosts = false;
    /* The gap starts now, so that an evaluation that takes longer than the gap is not repeated. */
    pool->evaluated_at_ns = watchfire_now_ns();
}

envoy_health pool_decide_health(const struct host *host) {
    const struct pool *pool = host->pool;
    switch (pool->members[host->index].rank) {
    case WATCHFIRE_RANK_PREFERRED:
        return ENVOY_HEALTHY;
    case WATCHFIRE_RANK_TRY_LAST:
        return ENVOY_DEGRADED;
    default:
        /* Envoy checks each host on its own timer. The last serving host stays until its
         * replacement has been checked, because Envoy would reject every request in between. */
        return pool->serving == 1 && pool->has_usable_host ? host->reported : ENVOY_UNHEALTHY;
    }
}
