/* The settings of one cluster, from its `health_checker_config`. */
#ifndef WATCHFIRE_ENVOY_SETTINGS_H
#define WATCHFIRE_ENVOY_SETTINGS_H

#include <arpa/inet.h>
#include <jansson.h>
#include <watchfire.h>

#include "abi.h"

#define ADDRESS_BYTES (INET6_ADDRSTRLEN + sizeof "[]:65535")

struct settings {
    const char *cluster;
    const char *table;
    /* The path of the agent's socket for failure reports. */
    const char *reports;
    watchfire_rule rule;
    /* The longest time for which a check stays unanswered. With 0, each is answered at once. */
    uint32_t hold_seconds;
    /* The longest time for which a new host without a verdict is unhealthy. */
    uint32_t new_host_wait_seconds;
    /* Whether the cluster lacks `ignore_health_on_host_removal`. */
    bool keeps_removed_hosts;
    /* Whether the cluster has Envoy's own panic mode in place of the module's. */
    bool has_envoy_panic;
    /* The number of hosts whose priority is not 0. */
    uint32_t backups;
    /* The origin name of every host that `origins` does not list, or NULL. */
    const char *origin;
    /* Origin names by address, with each address in Envoy's notation. */
    json_t *origins;
    /* Owns the strings above. */
    json_t *document;
};

/* Parses `json` into `settings`. If it is invalid, logs the cause and returns false. */
bool settings_parse(struct settings *settings, envoy_buffer json);

void settings_free(struct settings *settings);

/* Describes the host at `address` for matching. The result borrows from both arguments. */
watchfire_server settings_describe_host(const struct settings *settings, const char *address);

#endif
