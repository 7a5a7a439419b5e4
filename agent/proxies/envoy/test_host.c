/* Drives the module as Envoy does, under the sanitizers, which cannot run inside Envoy because it
 * has its own allocator. tools/proxies/tests/test_envoy.py builds and runs this program.
 *
 * Usage: test_host SETTINGS HOLDING_SETTINGS [INVALID_SETTINGS...]
 * In the table that SETTINGS names, host 1 must be Down and host 2 must be Up. */
#include <assert.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <watchfire.h>

#include "abi.h"

#define NO_RESULT (-1)
#define HOSTS 2000
#define DOWN_HOST 1

struct session {
    char address[32];
    atomic_int result;
    void *host;
};

static atomic_ulong evaluations;

/* The linker redirects the module's calls here. The table appears to change constantly. */
int __wrap_watchfire_tracker_poll(watchfire_tracker *tracker, const watchfire_table *table,
                                  uint64_t now_ns, void (*report)(void *)) {
    (void)tracker, (void)now_ns, (void)report;
    return table ? WATCHFIRE_ALL_CHANGED : WATCHFIRE_NO_CHANGE;
}

__typeof__(watchfire_rank) __real_watchfire_rank;

watchfire_evaluation __wrap_watchfire_rank(const watchfire_ranking *ranking,
                                           const watchfire_table *table,
                                           const watchfire_server *servers,
                                           watchfire_member *members, size_t count, uint64_t now_ns) {
    /* Each evaluation has one ranking with avoidance. */
    evaluations += count > 0 && ranking->avoidance;
    return __real_watchfire_rank(ranking, table, servers, members, count, now_ns);
}

void envoy_dynamic_module_callback_log(envoy_log_level level, envoy_buffer message) {
    assert(!memchr(message.bytes, '\n', message.length));
    printf("%d %.*s\n", (int)level, (int)message.length, message.bytes);
}

bool envoy_dynamic_module_callback_health_checker_get_host_address(void *envoy_session,
                                                                   envoy_buffer *address) {
    const struct session *session = envoy_session;
    *address = (envoy_buffer){session->address, strlen(session->address)};
    return true;
}

void *envoy_dynamic_module_callback_health_checker_scheduler_new(void *envoy_session) {
    struct session **scheduler = malloc(sizeof *scheduler);
    assert(scheduler);
    *scheduler = envoy_session;
    return scheduler;
}

void envoy_dynamic_module_callback_health_checker_scheduler_report(void *scheduler,
                                                                   envoy_health health) {
    /* As in Envoy, only the first result after a check counts. */
    int expected = NO_RESULT;
    atomic_compare_exchange_strong(&(*(struct session **)scheduler)->result, &expected, (int)health);
}

void envoy_dynamic_module_callback_health_checker_scheduler_delete(void *scheduler) {
    free(scheduler);
}

/* Every try is a failed connection to the host whose number `envoy_logger` points to. */
uint64_t envoy_dynamic_module_callback_access_logger_get_response_flags(void *envoy_logger) {
    (void)envoy_logger;
    return ENVOY_UPSTREAM_CONNECT_FAILURE;
}

void envoy_dynamic_module_callback_access_logger_get_timing_info(void *envoy_logger, envoy_timing *timing) {
    (void)envoy_logger;
    *timing = (envoy_timing){.first_received = -1};
}

bool envoy_dynamic_module_callback_access_logger_get_attribute_int(void *envoy_logger,
                                                                   envoy_attribute attribute,
                                                                   uint64_t *value) {
    (void)envoy_logger, (void)attribute, (void)value;
    return false;
}

bool envoy_dynamic_module_callback_access_logger_get_upstream_cluster(void *envoy_logger,
                                                                      envoy_buffer *name) {
    (void)envoy_logger;
    *name = (envoy_buffer){"shopping", 4};
    return true;
}

bool envoy_dynamic_module_callback_access_logger_get_upstream_remote_address(void *envoy_logger,
                                                                             envoy_buffer *ip,
                                                                             uint32_t *port) {
    static char text[32];
    int length = snprintf(text, sizeof text, "127.0.1.%u", *(const unsigned *)envoy_logger);
    *ip = (envoy_buffer){text, (size_t)length};
    *port = 8080;
    return true;
}

/* Passes a copy without a terminator, so that the sanitizer detects a read past the end. */
static void *create_config(const char *json, size_t length) {
    char *copy = malloc(length);
    assert(copy);
    memcpy(copy, json, length);
    void *config = envoy_dynamic_module_on_health_checker_config_new(
        NULL, (envoy_buffer){"watchfire", 9}, (envoy_buffer){copy, length});
    free(copy);
    return config;
}

static void check(struct session *session) {
    session->result = NO_RESULT;
    envoy_dynamic_module_on_health_checker_session_on_interval(session->host, session);
}

static struct session *add_host(void *config, unsigned number) {
    struct session *session = calloc(1, sizeof *session);
    assert(session);
    snprintf(session->address, sizeof session->address, "127.0.%u.%u:8080", 1 + number / 256,
             number % 256);
    session->host = envoy_dynamic_module_on_health_checker_session_new(config, session);
    check(session);
    return session;
}

static void remove_host(struct session *session) {
    envoy_dynamic_module_on_health_checker_session_destroy(session->host);
    free(session);
}

static void expect(struct session *session, envoy_health health) {
    while (session->result == NO_RESULT) {
        usleep(1000);
    }
    assert(session->result == (int)health);
}

static void last_host_serves_until_it_is_replaced(const char *json) {
    void *config = create_config(json, strlen(json));
    struct session *down = add_host(config, DOWN_HOST);
    expect(down, ENVOY_HEALTHY);
    /* This session has had no first check, as with `initial_jitter`. */
    struct session up = {.address = "127.0.1.2:8080"};
    up.host = envoy_dynamic_module_on_health_checker_session_new(config, &up);
    check(down);
    expect(down, ENVOY_HEALTHY);
    check(&up);
    expect(&up, ENVOY_HEALTHY);
    check(down);
    expect(down, ENVOY_UNHEALTHY);
    envoy_dynamic_module_on_health_checker_session_destroy(up.host);
    remove_host(down);
    envoy_dynamic_module_on_health_checker_config_destroy(config);
}

static void checks_share_evaluations(const char *json) {
    static struct session *sessions[HOSTS];
    uint64_t start_ns = watchfire_now_ns();
    evaluations = 0;
    void *config = create_config(json, strlen(json));
    for (unsigned i = 0; i < HOSTS; i++) {
        sessions[i] = add_host(config, DOWN_HOST + i);
    }
    for (unsigned i = 0; i < 5 * HOSTS; i++) {
        check(sessions[i % HOSTS]);
        expect(sessions[i % HOSTS], i % HOSTS == 0 ? ENVOY_UNHEALTHY : ENVOY_HEALTHY);
    }
    /* The limit is one evaluation in 20 ms, however slowly this program runs. */
    uint64_t evaluations_max = 2 + (watchfire_now_ns() - start_ns) / 20000000;
    assert(evaluations > 0 && evaluations <= evaluations_max && evaluations < HOSTS);
    for (unsigned i = 0; i < HOSTS; i++) {
        remove_host(sessions[i]);
    }
    envoy_dynamic_module_on_health_checker_config_destroy(config);
}

/* Adds, checks and removes hosts and clusters at random, with results still deferred. */
static void survives_churn(const char *json) {
    enum { CLUSTERS = 4, SLOTS = 40, STEPS = 50000 };
    void *configs[CLUSTERS] = {0};
    struct session *sessions[CLUSTERS][SLOTS] = {{0}};
    srand(1);
    for (unsigned step = 0; step < STEPS + CLUSTERS; step++) {
        unsigned cluster = (step < STEPS ? (unsigned)rand() : step) % CLUSTERS;
        unsigned slot = (unsigned)rand() % SLOTS;
        struct session **hosts = sessions[cluster];
        if (!configs[cluster]) {
            configs[cluster] = create_config(json, strlen(json));
        }
        if (step >= STEPS || rand() % 500 == 0) {
            for (unsigned i = 0; i < SLOTS; i++) {
                if (hosts[i]) {
                    remove_host(hosts[i]);
                    hosts[i] = NULL;
                }
            }
            envoy_dynamic_module_on_health_checker_config_destroy(configs[cluster]);
            configs[cluster] = NULL;
        } else if (!hosts[slot]) {
            hosts[slot] = add_host(configs[cluster], slot);
        } else if (rand() % 4 == 0) {
            remove_host(hosts[slot]);
            hosts[slot] = NULL;
        } else if (rand() % 50 == 0) {
            envoy_dynamic_module_on_health_checker_session_on_timeout(hosts[slot]->host);
            envoy_dynamic_module_on_access_logger_log(&slot, NULL, 0);
        } else {
            check(hosts[slot]);
            assert(slot == DOWN_HOST || hosts[slot]->result != ENVOY_UNHEALTHY);
        }
    }
}

int main(int argc, char **argv) {
    assert(argc >= 3);
    for (int i = 3; i < argc; i++) {
        const void *config = create_config(argv[i], strlen(argv[i]));
        assert(!config);
    }
    for (size_t length = 0; length < strlen(argv[1]); length++) {
        const void *config = create_config(argv[1], length);
        assert(!config);
    }
    last_host_serves_until_it_is_replaced(argv[1]);
    checks_share_evaluations(argv[1]);
    survives_churn(argv[1]);
    survives_churn(argv[2]);
    return 0;
}
