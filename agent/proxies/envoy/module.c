/* The entry points of the health checker and the access logger.
 *
 * Envoy calls the health checker on its main thread, and destroys the sessions of a config before
 * the config. The ABI has no timer, so the module runs one thread for overdue results (see
 * results.h) and failure reports (see logger.h). The thread never exits, and the Makefile links the
 * module so that it is never unloaded. */
#define _GNU_SOURCE
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <string.h>
#include <time.h>
#include <watchfire.h>

#include "abi.h"
#include "log.h"
#include "logger.h"
#include "results.h"
#include "tables.h"

/* Guards every pool and table, and `wakes_at_ns`. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
/* The thread sleeps until `wakes_at_ns`, or until `wakeups` is posted. */
static sem_t wakeups;
static uint64_t wakes_at_ns = UINT64_MAX;

static uint64_t earlier(uint64_t a_ns, uint64_t b_ns) {
    return a_ns < b_ns ? a_ns : b_ns;
}

static void *run_thread(void *unused) {
    for (;;) {
        pthread_mutex_lock(&lock);
        results_run_timer(watchfire_now_ns());
        bool has_event = logger_handle_event();
        uint64_t heartbeat_ns = pools_send_heartbeats(watchfire_now_ns());
        if (watchfire_now_ns() >= tables_links_due_ns()) {
            pools_announce();
            tables_poll_links(watchfire_now_ns());
        }
        uint64_t work_ns = earlier(results_timer_due_ns(), tables_links_due_ns());
        uint64_t due_ns = wakes_at_ns = earlier(work_ns, heartbeat_ns);
        pthread_mutex_unlock(&lock);
        struct timespec due = {(time_t)(due_ns / SECOND_NS), (long)(due_ns % SECOND_NS)};
        if (!has_event) {
            sem_clockwait(&wakeups, CLOCK_MONOTONIC, &due);
        }
    }
    return unused;
}

/* Releases the lock, and wakes the thread if it would otherwise be late. */
static void unlock_and_reschedule(void) {
    uint64_t due_ns = earlier(results_timer_due_ns(), tables_links_due_ns());
    if (due_ns < wakes_at_ns) {
        wakes_at_ns = due_ns;
        sem_post(&wakeups);
    }
    pthread_mutex_unlock(&lock);
}

/* Starts the thread unless it is running. On failure, logs the cause and returns false. */
static bool start_thread(void) {
    static bool is_running;
    if (is_running) {
        return true;
    }
    sem_init(&wakeups, 0, 0);
    /* The thread inherits this mask, which leaves signals to Envoy's threads. */
    sigset_t all, previous;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &previous);
    pthread_t thread;
    int error = pthread_create(&thread, NULL, run_thread, NULL);
    pthread_sigmask(SIG_SETMASK, &previous, NULL);
    if (error != 0) {
        log_line(ENVOY_ERROR, NULL, "failed to start a thread: %s; check the limit on processes",
                 strerror(error));
        return false;
    }
    pthread_detach(thread);
    is_running = true;
    return true;
}

const char *envoy_dynamic_module_on_program_init(void) {
    return ENVOY_ABI_VERSION;
}

void *envoy_dynamic_module_on_health_checker_config_new(void *envoy_config, envoy_buffer name,
                                                        envoy_buffer json) {
    (void)envoy_config;
    (void)name;
    pthread_mutex_lock(&lock);
    struct pool *pool = start_thread() ? pool_new(json) : NULL;
    if (pool) {
        tables_record_load();
    }
    unlock_and_reschedule();
    return pool;
}

void envoy_dynamic_module_on_health_checker_config_destroy(void *config) {
    pthread_mutex_lock(&lock);
    struct pool *pool = config;
    if (!pool->successors && !pool->predecessors) {
        tables_record_load();
    }
    pool_free(pool);
    pthread_mutex_unlock(&lock);
}

void *envoy_dynamic_module_on_health_checker_session_new(void *config, void *envoy_session) {
    pthread_mutex_lock(&lock);
    struct host *host = pool_add_host(config, envoy_session);
    if (host) {
        results_add_host(host, watchfire_now_ns());
    }
    unlock_and_reschedule();
    return host;
}

void envoy_dynamic_module_on_health_checker_session_on_interval(void *session, void *envoy_session) {
    (void)envoy_session;
    pthread_mutex_lock(&lock);
    tables_record_check();
    results_start_check(session, watchfire_now_ns());
    unlock_and_reschedule();
}

void envoy_dynamic_module_on_health_checker_session_on_timeout(void *session) {
    pthread_mutex_lock(&lock);
    results_record_timeout(session, watchfire_now_ns());
    pthread_mutex_unlock(&lock);
}

void envoy_dynamic_module_on_health_checker_session_destroy(void *session) {
    pthread_mutex_lock(&lock);
    results_remove_host(session, watchfire_now_ns());
    pool_remove_host(session);
    unlock_and_reschedule();
}

/* The access logger has no state of its own, but Envoy takes NULL for a failure. */
void *envoy_dynamic_module_on_access_logger_config_new(void *envoy_config, envoy_buffer name,
                                                       envoy_buffer json) {
    (void)envoy_config;
    (void)name;
    if (json.length > strlen("{}")) {
        log_line(ENVOY_ERROR, NULL, "invalid logger_config: the logger has no settings; remove it, "
                                    "and set `reports` in each cluster's health_checker_config");
        return NULL;
    }
    tables_record_logger();
    return start_thread() ? &wakeups : NULL;
}

void envoy_dynamic_module_on_access_logger_config_destroy(void *config) {
    (void)config;
}

void *envoy_dynamic_module_on_access_logger_new(void *config, void *envoy_logger) {
    (void)envoy_logger;
    return config;
}

void envoy_dynamic_module_on_access_logger_log(void *envoy_logger, void *logger, int log_type) {
    (void)logger;
    (void)log_type;
    if (logger_record_try(envoy_logger)) {
        sem_post(&wakeups);
    }
}

void envoy_dynamic_module_on_access_logger_destroy(void *logger) {
    (void)logger;
}
