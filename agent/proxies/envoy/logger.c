#include "logger.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "log.h"
#include "pool.h"
#include "results.h"
#include "tables.h"

/* If the queue is full, a failure is dropped, and a later failure of that host is reported. */
#define QUEUED_MAX 512
/* Twice the number of hosts whose tries can be counted. Only the used pages occupy memory. */
#define OUTCOME_SLOTS 131072
#define FAILURE_FLAGS \
    (ENVOY_UPSTREAM_TIMEOUT | ENVOY_UPSTREAM_RESET | ENVOY_UPSTREAM_CONNECT_FAILURE | \
     ENVOY_UPSTREAM_CLOSED | ENVOY_UPSTREAM_PROTOCOL_ERROR)

struct failure {
    watchfire_outcomes *outcomes;
    int finding;
    bool is_connect_failure;
    char cluster[WATCHFIRE_NAME_BYTES + 1];
    char address[ADDRESS_BYTES];
};

static watchfire_outcomes slots[OUTCOME_SLOTS];
/* For each slot, the number of tries in a row that have failed to connect. */
static atomic_uint unconnected_tries[OUTCOME_SLOTS];

/* Guards the variables below. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct failure queue[QUEUED_MAX];
static size_t queued, dequeued;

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
    if ((!has_failed && status == 0) ||
        !envoy_dynamic_module_callback_access_logger_get_upstream_cluster(envoy_logger, &cluster) ||
        !envoy_dynamic_module_callback_access_logger_get_upstream_remote_address(envoy_logger, &ip,
                                                                                 &port)) {
        return false;
    }
    uint64_t key = watchfire_hash(cluster.bytes, cluster.length) ^ (watchfire_hash(ip.bytes, ip.length) + port);
    watchfire_outcomes *outcomes = watchfire_find_outcomes(slots, OUTCOME_SLOTS, key);
    atomic_uint *unconnected = &unconnected_tries[outcomes - slots];
    bool is_connect_failure = flags & ENVOY_UPSTREAM_CONNECT_FAILURE;
    if (is_connect_failure) {
        atomic_fetch_add(unconnected, 1);
    } else if (atomic_load(unconnected) != 0) {
        atomic_store(unconnected, 0);
    }
    if (!has_failed) {
        watchfire_record_success(outcomes);
        return false;
    }
    int finding = watchfire_record_tries(outcomes, 0, !is_connect_failure, is_connect_failure, watchfire_now_ns());
    if (finding == 0) {
        return false;
    }
    struct failure failure = {.outcomes = outcomes, .finding = finding, .is_connect_failure = is_connect_failure};
    snprintf(failure.cluster, sizeof failure.cluster, "%.*s", (int)cluster.length, cluster.bytes);
    snprintf(failure.address, sizeof failure.address,
             memchr(ip.bytes, ':', ip.length) ? "[%.*s]:%u" : "%.*s:%u", (int)ip.length, ip.bytes, port);

    pthread_mutex_lock(&lock);
    bool is_queued = queued - dequeued < QUEUED_MAX;
    if (is_queued) {
        queue[queued++ % QUEUED_MAX] = failure;
    }
    pthread_mutex_unlock(&lock);
    return is_queued;
}

static void report(const struct host *host, const struct failure *failure) {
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
        result = watchfire_report_finding(reporter, failure->outcomes, failure->finding, name, (size_t)length);
        watchfire_reporter_close(reporter);
    }
    if (result < 0 && result != pool->report_error) {
        pool->report_error = result;
        log_line(ENVOY_WARNING, pool->settings.cluster,
                 "failed to send a report to %s: %s; check the agent's reports.socket",
                 pool->settings.reports, strerror(-result));
    }
}

bool logger_send_report(void) {
    pthread_mutex_lock(&lock);
    if (dequeued == queued) {
        pthread_mutex_unlock(&lock);
        return false;
    }
    struct failure failure = queue[dequeued++ % QUEUED_MAX];
    pthread_mutex_unlock(&lock);

    /* Envoy logs the route's cluster, which can be an aggregate cluster without a pool. */
    struct host *host = pools_find_host(failure.cluster, failure.address);
    host = host ? host : pools_find_host(NULL, failure.address);
    if (host && failure.is_connect_failure) {
        pool_record_connect_failure(host, &unconnected_tries[failure.outcomes - slots], watchfire_now_ns());
        results_expedite();
    }
    if (host) {
        report(host, &failure);
    }
    return true;
}
