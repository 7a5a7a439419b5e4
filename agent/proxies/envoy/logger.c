#include "logger.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "log.h"
#include "pool.h"
#include "tables.h"

/* If the queue is full, a failure is dropped, and a later failure of that host is reported. */
#define QUEUED_MAX 512
/* The size of the filter that passes one failure per host, kind and second. A collision delays a
 * report until the next second, which has other hashes. */
#define FILTER_SLOTS 16384
#define FAILURE_FLAGS \
    (ENVOY_UPSTREAM_TIMEOUT | ENVOY_UPSTREAM_RESET | ENVOY_UPSTREAM_CONNECT_FAILURE | \
     ENVOY_UPSTREAM_CLOSED | ENVOY_UPSTREAM_PROTOCOL_ERROR)

struct failure {
    uint32_t second;
    bool is_connect_failure;
    char cluster[WATCHFIRE_NAME_BYTES + 1];
    char address[ADDRESS_BYTES];
};

/* Guards the variables below. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct failure queue[QUEUED_MAX];
static size_t queued, dequeued;
/* The second in which each slot last passed a failure. */
static uint32_t filter[FILTER_SLOTS];

bool logger_queue_failure(void *envoy_logger) {
    uint64_t flags = envoy_dynamic_module_callback_access_logger_get_response_flags(envoy_logger);
    /* A try without a response has no status. */
    uint64_t status = 0;
    envoy_dynamic_module_callback_access_logger_get_attribute_int(envoy_logger, ENVOY_RESPONSE_CODE,
                                                                  &status);
    envoy_buffer cluster, ip;
    uint32_t port;
    if (!(flags & FAILURE_FLAGS || status == 403 || status == 500 || (status >= 502 && status <= 504)) ||
        !envoy_dynamic_module_callback_access_logger_get_upstream_cluster(envoy_logger, &cluster) ||
        !envoy_dynamic_module_callback_access_logger_get_upstream_remote_address(envoy_logger, &ip,
                                                                                 &port)) {
        return false;
    }
    /* The padding is hashed too. */
    struct failure failure;
    memset(&failure, 0, sizeof failure);
    failure.second = (uint32_t)(watchfire_now_ns() / SECOND_NS);
    failure.is_connect_failure = flags & ENVOY_UPSTREAM_CONNECT_FAILURE;
    snprintf(failure.cluster, sizeof failure.cluster, "%.*s", (int)cluster.length, cluster.bytes);
    snprintf(failure.address, sizeof failure.address,
             memchr(ip.bytes, ':', ip.length) ? "[%.*s]:%u" : "%.*s:%u", (int)ip.length, ip.bytes, port);
    uint32_t *slot = &filter[watchfire_hash(&failure, sizeof failure) % FILTER_SLOTS];

    pthread_mutex_lock(&lock);
    bool is_queued = *slot != failure.second && queued - dequeued < QUEUED_MAX;
    if (is_queued) {
        *slot = failure.second;
        queue[queued++ % QUEUED_MAX] = failure;
    }
    pthread_mutex_unlock(&lock);
    return is_queued;
}

static void report(const struct host *host, bool is_connect_failure) {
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
        result = (is_connect_failure ? watchfire_report_connect_failure
                                     : watchfire_report)(reporter, name, (size_t)length);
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
    const struct host *host = pools_find_host(failure.cluster, failure.address);
    host = host ? host : pools_find_host(NULL, failure.address);
    if (host) {
        report(host, failure.is_connect_failure);
    }
    return true;
}
