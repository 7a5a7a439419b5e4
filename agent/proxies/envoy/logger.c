#include "logger.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "log.h"
#include "pool.h"
#include "results.h"
#include "tables.h"

/* If the queue is full, an event is dropped, and a later try of that host causes another. */
#define QUEUED_MAX 512
/* Twice the number of hosts whose tries can be counted. Only the used pages occupy memory. */
#define OUTCOME_SLOTS 131072
#define FAILURE_FLAGS \
    (ENVOY_UPSTREAM_TIMEOUT | ENVOY_UPSTREAM_RESET | ENVOY_UPSTREAM_CONNECT_FAILURE | \
     ENVOY_UPSTREAM_CLOSED | ENVOY_UPSTREAM_PROTOCOL_ERROR)

/* A finding to report, a changed try state, or both. */
struct event {
    watchfire_outcomes *outcomes;
    int finding;
    bool is_connect_failure;
    char cluster[WATCHFIRE_NAME_BYTES + 1];
    char address[ADDRESS_BYTES];
};

static watchfire_outcomes slots[OUTCOME_SLOTS];
static struct tries tries_by_slot[OUTCOME_SLOTS];

/* Guards the variables below. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct event queue[QUEUED_MAX];
static size_t queued, dequeued;

/* Returns the time until the try's response header, or else until its end. */
static uint32_t get_duration_ms(void *envoy_logger) {
    envoy_timing timing;
    envoy_dynamic_module_callback_access_logger_get_timing_info(envoy_logger, &timing);
    int64_t duration_ns = timing.first_received >= 0 ? timing.first_received : timing.complete;
    return duration_ns > 0 ? (uint32_t)((uint64_t)duration_ns / MILLISECOND_NS) : 0;
}

bool logger_record_try(void *envoy_logger) {
    uint64_t flags = envoy_dynamic_module_callback_access_logger_get_response_flags(envoy_logger);
    /* A try without a response has no status. */
    uint64_t status = 0;
    envoy_dynamic_module_callback_access_logger_get_attribute_int(envoy_logger, ENVOY_RESPONSE_CODE,
                                                                  &status);
    envoy_buffer cluster, ip;
    uint32_t port;
    bool has_failed =
        flags & FAILURE_FLAGS || status == 403 || status == 500 || (status >= 502 && status <= 504);
    bool has_outcome = has_failed || status != 0;
    if (!envoy_dynamic_module_callback_access_logger_get_upstream_cluster(envoy_logger, &cluster) ||
        !envoy_dynamic_module_callback_access_logger_get_upstream_remote_address(envoy_logger, &ip,
                                                                                 &port)) {
        return false;
    }
    uint64_t key = watchfire_hash(cluster.bytes, cluster.length) ^ (watchfire_hash(ip.bytes, ip.length) + port);
    watchfire_outcomes *outcomes = watchfire_find_outcomes(slots, OUTCOME_SLOTS, key);
    struct tries *tries = &tries_by_slot[outcomes - slots];
    bool is_connect_failure = flags & ENVOY_UPSTREAM_CONNECT_FAILURE;
    if (is_connect_failure) {
        atomic_fetch_add(&tries->unconnected, 1);
    } else if (has_outcome && atomic_load(&tries->unconnected) != 0) {
        atomic_store(&tries->unconnected, 0);
    }
    uint64_t now_ns = watchfire_now_ns();
    int finding = 0;
    if (has_failed) {
        finding = watchfire_record_tries(outcomes, 0, !is_connect_failure, is_connect_failure, now_ns);
    } else if (has_outcome) {
        watchfire_record_success(outcomes);
    }
    uint8_t state = watchfire_record_duration(outcomes, get_duration_ms(envoy_logger), 0,
                                              has_outcome ? has_failed : -1, now_ns);
    if (finding == 0 && state == atomic_load(&tries->known_state)) {
        return false;
    }
    struct event event = {.outcomes = outcomes, .finding = finding, .is_connect_failure = is_connect_failure};
    snprintf(event.cluster, sizeof event.cluster, "%.*s", (int)cluster.length, cluster.bytes);
    snprintf(event.address, sizeof event.address,
             memchr(ip.bytes, ':', ip.length) ? "[%.*s]:%u" : "%.*s:%u", (int)ip.length, ip.bytes, port);

    pthread_mutex_lock(&lock);
    bool is_queued = queued - dequeued < QUEUED_MAX;
    if (is_queued) {
        queue[queued++ % QUEUED_MAX] = event;
        atomic_store(&tries->known_state, state);
    }
    pthread_mutex_unlock(&lock);
    return is_queued;
}

static void report(const struct host *host, const struct event *event) {
    struct pool *pool = host->pool;
    uint64_t now_ns = watchfire_now_ns();
    char name[WATCHFIRE_NAME_BYTES];
    int length = watchfire_match(table_open(pool->table, now_ns), &pool->servers[host->index],
                                 now_ns, name, NULL);
    if (length <= 0) {
        return;
    }
    /* Reports are rare, and a socket that stayed open would cost a descriptor per cluster. */
    watchfire_reporter *reporter;
    int result = watchfire_reporter_open(pool->settings.reports, &reporter);
    if (result == 0) {
        result = watchfire_report_finding(reporter, event->outcomes, event->finding, name, (size_t)length);
        watchfire_reporter_close(reporter);
    }
    if (result < 0 && result != pool->report_error) {
        pool->report_error = result;
        log_line(ENVOY_WARNING, pool->settings.cluster,
                 "failed to send a report to %s: %s; check the agent's reports.socket",
                 pool->settings.reports, strerror(-result));
    }
}

bool logger_handle_event(void) {
    pthread_mutex_lock(&lock);
    if (dequeued == queued) {
        pthread_mutex_unlock(&lock);
        return false;
    }
    struct event event = queue[dequeued++ % QUEUED_MAX];
    pthread_mutex_unlock(&lock);

    /* Envoy logs the route's cluster, which can be an aggregate cluster without a pool. */
    struct host *host = pools_find_host(event.cluster, event.address);
    host = host ? host : pools_find_host(NULL, event.address);
    if (host && pool_record_tries(host, event.outcomes, &tries_by_slot[event.outcomes - slots],
                                  event.is_connect_failure, watchfire_now_ns())) {
        results_expedite();
    }
    if (host && event.finding) {
        report(host, &event);
    }
    return true;
}
