/* Decides which members of a pool are used.
 *
 * No thread evaluates pools. A request reads the cached decision without a lock.
 * If the decision is due for a poll, one request polls the table while the
 * others continue. Requests wait for the poll only if the decision is too old
 * to use, which is the case after the pool was idle. */
#include "vmod_watchfire.h"

#include <vtim.h>

/* The minimum time between two polls of a pool. */
#define POLL_NS (2 * NS_PER_MS)
/* The maximum age of a decision that a request uses. */
#define DECISION_AGE_MAX_NS (10 * NS_PER_MS)
/* The maximum time between two evaluations of a pool whose inputs appear unchanged. */
#define EVALUATE_NS NS_PER_S
/* The time for which an observed failure makes a pool prefer its other members. */
#define FAILING_NS (5 * NS_PER_S)

static void *resize(void *array, size_t count, size_t item_bytes) {
    void *resized = reallocarray(array, count, item_bytes);
    AN(resized);
    return resized;
}

void wf_pool_add(struct vmod_watchfire_pool *pool, struct wf_member *member) {
    AZ(pthread_mutex_lock(&pool->lock));
    if (pool->count == pool->capacity) {
        pool->capacity = pool->capacity ? 2 * pool->capacity : 4;
        pool->members = resize(pool->members, pool->capacity, sizeof *pool->members);
        pool->servers = resize(pool->servers, pool->capacity, sizeof *pool->servers);
        pool->ranked = resize(pool->ranked, pool->capacity, sizeof *pool->ranked);
    }
    pool->ranked[pool->count] = (watchfire_member){0};
    pool->members[pool->count++] = member;
    atomic_store(&pool->polled_ns, 0);
    AZ(pthread_mutex_unlock(&pool->lock));
}

static bool is_verdict_rejected(const struct wf_backend *backend) {
    int control = atomic_load(&backend->control);
    return control == WATCHFIRE_CONTROL_OTHER_PROBE || control == WATCHFIRE_CONTROL_UNPROVEN ||
           control == WATCHFIRE_CONTROL_RESTORE ||
           (control == WATCHFIRE_CONTROL_UNMATCHED && backend->details->probe);
}

/* Updates each member's `available`, `is_failing` and `is_rejected`. Returns true if one of those
 * or a try state has changed. */
static bool poll_availability(VRT_CTX, struct vmod_watchfire_pool *pool, uint64_t now_ns) {
    bool changed = false;
    for (size_t i = 0; i < pool->count; i++) {
        struct wf_member *member = pool->members[i];
        bool available = member->wrapper->vdir->admin_health != VDI_AH_SICK &&
                         VRT_Healthy(ctx, member->backend, NULL);
        uint64_t failed_ns = atomic_load(&member->failed_ns);
        bool is_failing = failed_ns != 0 && now_ns < failed_ns + FAILING_NS &&
                          !member->target->details->probe;
        bool is_rejected = is_verdict_rejected(member->target);
        changed |= available != member->available || is_failing != member->is_failing ||
                   is_rejected != member->is_rejected;
        changed |= pool->watches_tries &&
                   watchfire_try_state(&member->target->outcomes, now_ns) != pool->ranked[i].try_state;
        member->is_rejected = is_rejected;
        member->available = available;
        member->is_failing = is_failing;
    }
    return changed;
}

/* Matches member, and returns the names under which the pool rule looks it up. */
static watchfire_server match_member(struct wf_member *member, const watchfire_table *table,
                                     uint64_t now_ns) {
    watchfire_server server = wf_backend_describe(member->target);
    int bytes = watchfire_match(table, &server, now_ns, member->origin, &member->answer);
    member->origin_bytes = bytes > 0 ? (size_t)bytes : 0;
    int coverage = WATCHFIRE_COVERED;
    bool has_probe = member->target->details->probe != NULL;
    if (bytes <= 0 || has_probe) {
        coverage = watchfire_coverage(table, &server, now_ns);
    }
    member->has_other_address = coverage == WATCHFIRE_OTHER_ADDRESS;
    bool is_doubtful = coverage == WATCHFIRE_UNKNOWN_ADDRESS || coverage == WATCHFIRE_UNVERIFIED ||
                       atomic_load(&member->pool->observes_fetches);
    member->is_left_to_probe = !(member->answer.flags & WATCHFIRE_FORCED) &&
                               ((has_probe && is_doubtful) || (bytes > 0 && member->is_rejected));
    static const watchfire_server unmatched;
    return member->is_left_to_probe ? unmatched : server;
}

/* Returns the preference for the member at index, or 0 if it is unusable. Only the highest is selected. */
static int get_preference(const struct vmod_watchfire_pool *pool, size_t index) {
    const struct wf_member *member = pool->members[index];
    uint8_t rank = pool->ranked[index].rank;
    if (!member->available || rank >= WATCHFIRE_RANK_LAST_RESORT) {
        return 0;
    }
    /* Among failing members, any may be the first to recover. */
    if (member->is_failing && atomic_load(&pool->observes_fetches)) {
        return 1;
    }
    return rank == WATCHFIRE_RANK_PREFERRED ? 3 : 2;
}

static const watchfire_outcomes *find_outcomes(void *pool, size_t index) {
    return &((const struct vmod_watchfire_pool *)pool)->members[index]->target->outcomes;
}

/* Matches each member and sets its `selected` field. Returns true in panic mode.
 *
 * The panic rule only sees the available members. Otherwise a backend that is Up
 * in the table but sick in Varnish could leave the pool without any backend. */
static bool select_members(struct vmod_watchfire_pool *pool, const watchfire_table *table,
                           uint64_t now_ns) {
    atomic_store(&pool->observes_fetches,
                 watchfire_awaits_failure(table, now_ns, pool->rule.when_stale) == 1);
    for (size_t i = 0; i < pool->count; i++) {
        pool->servers[i] = match_member(pool->members[i], table, now_ns);
        pool->ranked[i] = (watchfire_member){
            .weight = 1,
            .state = pool->members[i]->available ? WATCHFIRE_IN_SERVICE : WATCHFIRE_OUT_OF_SERVICE,
        };
    }
    const watchfire_ranking ranking = {.rule = pool->rule,
                                       .removals = &pool->removals,
                                       .find_outcomes = find_outcomes,
                                       .context = pool,
                                       .avoids = 1};
    watchfire_evaluation result =
        watchfire_rank(&ranking, table, pool->servers, pool->ranked, pool->count, now_ns);
    pool->watches_tries = result.watches_tries;
    watchfire_lazy_note_return(pool->table->handle, pool->name, strlen(pool->name), result.returned,
                               result.return_reason, now_ns);
    int best = 1;
    for (size_t i = 0; i < pool->count; i++) {
        best = get_preference(pool, i) > best ? get_preference(pool, i) : best;
    }
    for (size_t i = 0; i < pool->count; i++) {
        pool->members[i]->selected = get_preference(pool, i) == best;
    }
    return result.is_in_panic;
}

/* Sets `used` to value for the members whose `selected` field has that value. */
static void publish(struct vmod_watchfire_pool *pool, bool value) {
    for (size_t i = 0; i < pool->count; i++) {
        struct wf_member *member = pool->members[i];
        if (member->selected == value && atomic_load(&member->used) != value) {
            VCL_TIME now = VTIM_real();
            atomic_store(&member->changed, now);
            atomic_store(&member->used, value);
            VRT_SetChanged(member->wrapper, now);
        }
    }
}

/* Returns true if members are selected, but none of them is in use yet. */
static bool replaces_all(const struct vmod_watchfire_pool *pool) {
    bool any_selected = false;
    for (size_t i = 0; i < pool->count; i++) {
        const struct wf_member *member = pool->members[i];
        if (member->selected && atomic_load(&member->used)) {
            return false;
        }
        any_selected |= member->selected;
    }
    return any_selected;
}

/* Logs the members that match no origin, if that set has changed. */
static void log_unmatched(struct vmod_watchfire_pool *pool) {
    bool changed = false;
    for (size_t i = 0; i < pool->count; i++) {
        struct wf_member *member = pool->members[i];
        changed |= member->logged_unmatched != (member->origin_bytes == 0);
        member->logged_unmatched = member->origin_bytes == 0;
    }
    if (!changed) {
        return;
    }

    struct vsb *names = VSB_new_auto();
    AN(names);
    size_t count = 0;
    for (size_t i = 0; i < pool->count; i++) {
        const struct wf_member *member = pool->members[i];
        if (member->logged_unmatched && ++count <= LOGGED_NAMES_MAX) {
            VSB_printf(names, "%s%s%s", count > 1 ? ", " : "", member->backend->vcl_name,
                       member->has_other_address ? " (its origin probes another address)" : "");
        }
    }
    if (count > LOGGED_NAMES_MAX) {
        VSB_printf(names, " and %zu more", count - LOGGED_NAMES_MAX);
    }
    AZ(VSB_finish(names));
    if (count > 0) {
        wf_log("pool %s: no origin matches %zu of %zu backends, so no verdict applies to: %s",
               pool->full_name, count, pool->count, VSB_data(names));
    } else {
        wf_log("pool %s: every backend now matches an origin", pool->full_name);
    }
    VSB_destroy(&names);
}

static void evaluate(struct vmod_watchfire_pool *pool, const watchfire_table *table,
                     uint64_t now_ns, bool is_busy) {
    bool panic = select_members(pool, table, now_ns);
    /* A director reads the members one by one. If all of them changed during its
     * scan, it could find none, so the old members remain until the next poll. */
    pool->handing_over = is_busy && replaces_all(pool);
    publish(pool, true);
    if (!pool->handing_over) {
        publish(pool, false);
    }
    pool->evaluated_ns = now_ns;
    pool->has_table = table != NULL;

    if (table) {
        log_unmatched(pool);
    }
    if (panic != pool->panic) {
        pool->panic = panic;
        wf_log("pool %s: %s", pool->full_name,
               panic ? "entered panic mode: too few backends are usable, so Down ones are used too"
                     : "left panic mode");
    }
}

static void poll_pool(VRT_CTX, struct vmod_watchfire_pool *pool) {
    uint64_t now_ns = watchfire_now_ns();
    uint64_t polled_ns = atomic_load(&pool->polled_ns);
    const watchfire_table *table = watchfire_lazy_table(pool->table->handle, now_ns);
    if (polled_ns == 0) {
        for (size_t i = 0; i < pool->count; i++) {
            pool->servers[i] = wf_backend_describe(pool->members[i]->target);
        }
        watchfire_tracker_watch(pool->tracker, pool, pool->servers, pool->count);
    }
    int changes = watchfire_tracker_poll(pool->tracker, table, now_ns, NULL);
    bool changed = poll_availability(ctx, pool, now_ns) || changes != WATCHFIRE_NO_CHANGE;
    bool is_due = polled_ns == 0 || now_ns >= pool->evaluated_ns + EVALUATE_NS;
    if (changed || is_due || pool->handing_over) {
        evaluate(pool, table, now_ns, now_ns < polled_ns + DECISION_AGE_MAX_NS);
    }
    atomic_store(&pool->polled_ns, now_ns);
}

void wf_pool_update(VRT_CTX, struct vmod_watchfire_pool *pool) {
    uint64_t now_ns = watchfire_now_ns();
    uint64_t polled_ns = atomic_load(&pool->polled_ns);
    if (now_ns < polled_ns + POLL_NS) {
        return;
    }
    if (now_ns >= polled_ns + DECISION_AGE_MAX_NS) {
        AZ(pthread_mutex_lock(&pool->lock));
    } else if (pthread_mutex_trylock(&pool->lock) != 0) {
        return;
    }
    if (now_ns >= atomic_load(&pool->polled_ns) + POLL_NS) {
        poll_pool(ctx, pool);
    }
    AZ(pthread_mutex_unlock(&pool->lock));
}
