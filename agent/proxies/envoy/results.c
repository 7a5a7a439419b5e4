#include "results.h"

#include "idle.h"
#include "log.h"
#include "tables.h"

/* The shortest time between two flushes, each of which visits every host of every pool. */
#define FLUSH_GAP_MIN_NS (20 * MILLISECOND_NS)
/* The time after which the timer reports a deferred result or replaces a removed pacer. Each added
 * host restarts the former, and each removed cluster the latter. */
#define DEFERRAL_NS (250 * MILLISECOND_NS)
/* The interval at which the timer tests whether a starting Envoy has added all hosts. */
#define START_POLL_NS (2 * MILLISECOND_NS)

static long main_thread_id;
/* The time of the next such test, or UINT64_MAX if the first results need the whole deferral. */
static uint64_t start_poll_ns;

/* No pool has an earlier `deferred_until_ns`. 0 if no result is deferred. */
static uint64_t flush_due_ns;
static uint64_t flushed_at_ns;
/* Whether the results of a flush may still be in Envoy's queue at the pacer's next check. */
static bool is_flush_queued;

static struct host *pacer;
/* The time at which the timer replaces a removed pacer, or 0. */
static uint64_t election_due_ns;
/* The pacer visits the pools only from this time on, or if the tables have another version. */
static uint64_t visit_at_ns;
static uint64_t visited_version;

static void set_check(struct host *host, enum check check, uint64_t now_ns) {
    host->check = check;
    host->check_changed_ns = now_ns;
}

static void record_health(struct host *host, envoy_health health) {
    struct pool *pool = host->pool;
    pool->serving -= host->reported != ENVOY_UNHEALTHY;
    pool->serving += health != ENVOY_UNHEALTHY;
    /* A spare result (see flush) can displace this one, so a change is reported twice. */
    host->is_confirmed = health == host->reported;
    pool->is_dirty |= !host->is_confirmed;
    host->reported = health;
}

static void answer(struct host *host, envoy_health health, uint64_t now_ns) {
    record_health(host, health);
    host->pool->has_results = true;
    set_check(host, CHECK_ANSWERED, now_ns);
    envoy_dynamic_module_callback_health_checker_scheduler_report(host->scheduler, health);
}

static void defer(struct host *host, uint64_t now_ns) {
    set_check(host, CHECK_DEFERRED, now_ns);
    if (host->pool->deferred_until_ns == 0) {
        host->pool->deferred_until_ns = now_ns + DEFERRAL_NS;
    }
    if (flush_due_ns == 0) {
        flush_due_ns = host->pool->deferred_until_ns;
    }
}

/* Reports the deferred results of the pools that are due by `due_ns`.
 *
 * When a result completes the warming of a cluster, Envoy frees the cluster that it replaces, and
 * crashes if a check of that cluster is answered later in the queue. Envoy ignores a result that no
 * check is waiting for, so this function first queues a spare result for the hosts of the older
 * pools that are about to be checked. If such a host is checked before the queue is processed, the
 * spare result answers the check in time, and the late result is ignored. */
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
        pool_evaluate(pool, now_ns);
        for (size_t i = 0; i < pool->count; i++) {
            struct host *host = pool->hosts[i];
            if (host->check == CHECK_DEFERRED) {
                answer(host, pool_decide_health(host), now_ns);
            } else if (host->check == CHECK_ANSWERED && pool != newest_due) {
                envoy_dynamic_module_callback_health_checker_scheduler_report(host->scheduler,
                                                                              host->reported);
            }
        }
    }
    flushed_at_ns = watchfire_now_ns();
    start_poll_ns = UINT64_MAX;
    is_flush_queued = true;
}

/* Answers the held checks of `pool` whose result has changed, or all of them if that is due. The
 * latter prevents timeouts, and readmits hosts that Envoy has excluded without a check. */
static void answer_held(struct pool *pool, uint64_t now_ns) {
    pool_evaluate(pool, now_ns);
    bool is_due = now_ns >= pool->refresh_at_ns;
    if (!is_due && !pool->is_dirty) {
        return;
    }
    pool->is_dirty = false;
    if (is_due) {
        /* Pools with the same setting are due together, so they need only one visit. */
        pool->refresh_at_ns = (now_ns / pool->hold_ns + 1) * pool->hold_ns;
    }
    /* The usable hosts come first, so that the cluster is never empty in between. */
    for (int pass = 0; pass < 2; pass++) {
        for (size_t i = 0; i < pool->count; i++) {
            struct host *host = pool->hosts[i];
            if (pool_uses(pool, i) == pass || host->check != CHECK_HELD) {
                continue;
            }
            envoy_health health = pool_decide_health(host);
            if (is_due || health != host->reported) {
                answer(host, health, now_ns);
            }
        }
    }
}

static void visit_pools(uint64_t now_ns) {
    visit_at_ns = now_ns + SECOND_NS;
    for (struct pool *pool = TAILQ_FIRST(&pools); pool; pool = TAILQ_NEXT(pool, link)) {
        if (pool->hold_ns && pool->has_results) {
            answer_held(pool, now_ns);
            uint64_t due_ns = pool->is_dirty || pool->chunks_to_route ? 0 : pool->refresh_at_ns;
            visit_at_ns = due_ns < visit_at_ns ? due_ns : visit_at_ns;
        }
    }
}

void results_expedite(void) {
    visit_at_ns = 0;
}

static void run_pacer(uint64_t now_ns) {
    answer(pacer, pool_decide_health(pacer), now_ns);
    uint64_t version = tables_version(now_ns);
    if (!is_flush_queued &&
        (now_ns >= visit_at_ns || version != visited_version || pacer->pool->is_dirty)) {
        visited_version = version;
        visit_pools(now_ns);
    }
    if (flush_due_ns) {
        flush(now_ns, UINT64_MAX);
    }
    /* Envoy checks the pacer again only after it has processed all of these results. */
    is_flush_queued = false;
}

/* Returns whether the pacer is checked often enough to report the deferred results. */
static bool has_fast_pacer(void) {
    return pacer && pacer->interval_ns < DEFERRAL_NS;
}

/* Returns whether `host` would be a much faster pacer than `other`, which may be NULL. */
static bool is_faster(const struct host *host, const struct host *other) {
    return !other || 2 * host->interval_ns < other->interval_ns;
}

void results_start_check(struct host *host, uint64_t now_ns) {
    struct pool *pool = host->pool;
    if (host->check == CHECK_NOT_STARTED) {
        defer(host, now_ns);
        return;
    }
    /* A busy main thread delays a check, so a longer interval is accepted only gradually. */
    uint64_t interval_ns = now_ns - host->check_changed_ns, limit_ns = 2 * host->interval_ns;
    host->interval_ns = limit_ns && limit_ns < interval_ns ? limit_ns : interval_ns;
    /* If a new cluster also waits for DNS or secrets, a later result completes its warming. */
    bool may_hold = pool->hold_ns && pool->predecessors == 0;
    if (may_hold && is_faster(host, pacer)) {
        pacer = host;
        election_due_ns = 0;
    }
    pool_evaluate(pool, now_ns);
    if (host == pacer) {
        run_pacer(now_ns);
        return;
    }
    visit_at_ns = pool->hold_ns ? 0 : visit_at_ns;
    envoy_health health = pool_decide_health(host);
    if (may_hold && host->is_confirmed && health == host->reported) {
        set_check(host, CHECK_HELD, now_ns);
    } else if (pool->predecessors || pool->successors) {
        /* Beside a second health check, Envoy also crashes on a late result that it would ignore. */
        defer(host, now_ns);
    } else {
        answer(host, health, now_ns);
    }
    /* A timer of Envoy has fired, so Envoy is not in the middle of adding hosts to any pool. */
    if (flush_due_ns && !has_fast_pacer() && now_ns >= flushed_at_ns + FLUSH_GAP_MIN_NS) {
        flush(now_ns, UINT64_MAX);
    }
}

void results_record_timeout(struct host *host, uint64_t now_ns) {
    struct pool *pool = host->pool;
    uint64_t timeout_ns = now_ns - host->check_changed_ns;
    if (host->check == CHECK_HELD && timeout_ns < pool->hold_ns + DEFERRAL_NS) {
        if (pool->hold_ns == pool->settings.hold_seconds * SECOND_NS) {
            log_line(ENVOY_WARNING, pool->settings.cluster,
                     "a held check timed out, so checks are now held for half of `timeout`; set "
                     "`timeout` to at least twice `hold_seconds`");
        }
        pool->hold_ns = timeout_ns / 2 < pool->hold_ns ? timeout_ns / 2 + 1 : pool->hold_ns;
        pool->refresh_at_ns = 0;
    }
    record_health(host, ENVOY_UNHEALTHY);
    set_check(host, CHECK_ANSWERED, now_ns);
}

void results_add_host(const struct host *host, uint64_t now_ns) {
    if (start_poll_ns != UINT64_MAX) {
        main_thread_id = current_thread_id();
        /* Such a pool takes its usual size from its first hosts, so it awaits further DNS replies. */
        start_poll_ns = host->pool->settings.keeps_removed_hosts ? UINT64_MAX : now_ns + START_POLL_NS;
    }
    if (host->pool->deferred_until_ns) {
        host->pool->deferred_until_ns = now_ns + DEFERRAL_NS;
    }
}

void results_remove_host(const struct host *host, uint64_t now_ns) {
    visit_at_ns = 0;
    if (host == pacer || (election_due_ns && host->pool->count == 1)) {
        pacer = NULL;
        election_due_ns = now_ns + DEFERRAL_NS;
    }
}

/* Answers one held check, whose host becomes the pacer at its next check. The oldest pool is
 * preferred, because a CDS update is least likely to remove it. */
static void elect_pacer(uint64_t now_ns) {
    struct host *best = NULL;
    for (struct pool *pool = TAILQ_FIRST(&pools); pool; pool = TAILQ_NEXT(pool, link)) {
        for (size_t i = 0; i < pool->count; i++) {
            if (pool->hosts[i]->check == CHECK_HELD && is_faster(pool->hosts[i], best)) {
                best = pool->hosts[i];
            }
        }
    }
    /* The election is repeated until there is a pacer, because `best` can be removed as well. */
    election_due_ns = best ? now_ns + DEFERRAL_NS : 0;
    if (best) {
        answer(best, best->reported, now_ns);
    }
}

static uint64_t timer_flush_due_ns(void) {
    uint64_t earliest_ns = flushed_at_ns + FLUSH_GAP_MIN_NS;
    if (flush_due_ns == 0 || has_fast_pacer()) {
        return UINT64_MAX;
    }
    return flush_due_ns < earliest_ns ? earliest_ns : flush_due_ns;
}

uint64_t results_timer_due_ns(void) {
    uint64_t due_ns = timer_flush_due_ns();
    if (flush_due_ns && start_poll_ns < due_ns) {
        due_ns = start_poll_ns;
    }
    return election_due_ns && election_due_ns < due_ns ? election_due_ns : due_ns;
}

void results_run_timer(uint64_t now_ns) {
    if (election_due_ns && now_ns >= election_due_ns) {
        elect_pacer(now_ns);
    }
    if (flush_due_ns && now_ns >= start_poll_ns) {
        start_poll_ns = now_ns + START_POLL_NS;
        if (is_thread_idle(main_thread_id)) {
            flush(now_ns, UINT64_MAX);
        }
    }
    if (now_ns >= timer_flush_due_ns()) {
        flush(now_ns, now_ns);
    }
}
