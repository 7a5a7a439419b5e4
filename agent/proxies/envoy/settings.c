#include "settings.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "log.h"

#define DEFAULT_TABLE "/run/watchfire/table"
#define DEFAULT_REPORTS "/run/watchfire/reports.sock"
#define SOCKET_PATH_BYTES_MAX 107
#define SECONDS_MAX 3600

/* Logs why the settings are invalid, and evaluates to false. */
#define REJECT(settings, ...) \
    (log_line(ENVOY_ERROR, (settings)->cluster, "invalid health_checker_config: " __VA_ARGS__), false)

static bool parse_text(const struct settings *settings, const char *key, const json_t *value,
                       size_t bytes_max, const char **text) {
    size_t length = json_string_length(value);
    if (length == 0 || length > bytes_max) {
        return REJECT(settings, "`%s` must be a string of 1 to %zu bytes", key, bytes_max);
    }
    *text = json_string_value(value);
    return true;
}

/* A protobuf Struct stores every number as a double. */
static bool parse_count(const struct settings *settings, const char *key, const json_t *value,
                        uint32_t max, uint32_t *count) {
    double number = json_number_value(value);
    if (!json_is_number(value) || number < 0 || number > max || number != (uint32_t)number) {
        return REJECT(settings, "`%s` must be an integer from 0 to %u", key, max);
    }
    *count = (uint32_t)number;
    return true;
}

static bool parse_when_stale(struct settings *settings, const json_t *value) {
    const char *policy = json_is_string(value) ? json_string_value(value) : "";
    if (strcmp(policy, "last_resort") == 0) {
        settings->rule.when_stale = WATCHFIRE_LAST_RESORT;
    } else if (strcmp(policy, "static") == 0) {
        settings->rule.when_stale = WATCHFIRE_STATIC;
    } else if (strcmp(policy, "open") == 0) {
        settings->rule.when_stale = WATCHFIRE_OPEN;
    } else {
        return REJECT(settings, "`when_stale` must be \"last_resort\", \"static\" or \"open\"");
    }
    return true;
}

/* Writes `text` to `address` in Envoy's notation. Returns false unless it is an IP and a port. */
static bool normalize_address(const char *text, char address[ADDRESS_BYTES]) {
    const char *colon = strrchr(text, ':');
    if (!colon || colon[1] < '0' || colon[1] > '9') {
        return false;
    }
    char *end;
    unsigned long port = strtoul(colon + 1, &end, 10);
    bool is_v6 = text[0] == '[' && colon[-1] == ']';
    size_t length = (size_t)(colon - text) - (is_v6 ? 2 : 0);
    char ip[INET6_ADDRSTRLEN] = "";
    if (*end || port == 0 || port > UINT16_MAX || length >= sizeof ip) {
        return false;
    }
    memcpy(ip, is_v6 ? text + 1 : text, length);
    int family = is_v6 ? AF_INET6 : AF_INET;
    struct in6_addr binary;
    if (inet_pton(family, ip, &binary) != 1 || !inet_ntop(family, &binary, ip, sizeof ip)) {
        return false;
    }
    snprintf(address, ADDRESS_BYTES, is_v6 ? "[%s]:%lu" : "%s:%lu", ip, port);
    return true;
}

static bool parse_origins(struct settings *settings, json_t *origins) {
    if (!json_is_object(origins)) {
        return REJECT(settings, "`origins` must be a map from addresses to origin names");
    }
    settings->origins = json_object();
    const char *key;
    json_t *value;
    json_object_foreach(origins, key, value) {
        char address[ADDRESS_BYTES];
        if (!normalize_address(key, address)) {
            return REJECT(settings, "the key `%.255s` of `origins` must be an IP address and a "
                                    "port, such as 192.0.2.10:80 or [2001:db8::10]:80", key);
        }
        if (json_object_get(settings->origins, address)) {
            return REJECT(settings, "`origins` lists %s twice; remove one entry", address);
        }
        char label[sizeof "origins." + ADDRESS_BYTES];
        snprintf(label, sizeof label, "origins.%s", address);
        const char *name;
        if (!parse_text(settings, label, value, WATCHFIRE_NAME_BYTES, &name)) {
            return false;
        }
        if (json_object_set(settings->origins, address, value) != 0) {
            log_line(ENVOY_ERROR, settings->cluster, "failed to store `origins`: out of memory");
            return false;
        }
    }
    return true;
}

static bool parse_key(struct settings *settings, const char *key, json_t *value) {
    if (strcmp(key, "cluster") == 0) {
        return parse_text(settings, key, value, WATCHFIRE_NAME_BYTES, &settings->cluster);
    }
    if (strcmp(key, "table") == 0) {
        return parse_text(settings, key, value, PATH_MAX - 1, &settings->table);
    }
    if (strcmp(key, "reports") == 0) {
        return parse_text(settings, key, value, SOCKET_PATH_BYTES_MAX, &settings->reports);
    }
    if (strcmp(key, "hold_seconds") == 0) {
        return parse_count(settings, key, value, SECONDS_MAX, &settings->hold_seconds);
    }
    if (strcmp(key, "new_host_wait_seconds") == 0) {
        return parse_count(settings, key, value, SECONDS_MAX, &settings->new_host_wait_seconds);
    }
    if (strcmp(key, "keeps_removed_hosts") == 0) {
        settings->keeps_removed_hosts = json_is_true(value);
        return json_is_boolean(value) || REJECT(settings, "`%s` must be true or false", key);
    }
    if (strcmp(key, "has_envoy_panic") == 0) {
        settings->has_envoy_panic = json_is_true(value);
        return json_is_boolean(value) || REJECT(settings, "`%s` must be true or false", key);
    }
    if (strcmp(key, "backups") == 0) {
        return parse_count(settings, key, value, UINT32_MAX, &settings->backups);
    }
    if (strcmp(key, "when_stale") == 0) {
        return parse_when_stale(settings, value);
    }
    if (strcmp(key, "at_least") == 0) {
        return parse_count(settings, key, value, UINT32_MAX, &settings->rule.at_least);
    }
    if (strcmp(key, "share_percent") == 0) {
        uint32_t percent = 0;
        bool is_valid = parse_count(settings, key, value, 100, &percent);
        settings->rule.share_percent = (uint8_t)percent;
        return is_valid;
    }
    if (strcmp(key, "origin") == 0) {
        return parse_text(settings, key, value, WATCHFIRE_NAME_BYTES, &settings->origin);
    }
    if (strcmp(key, "origins") == 0) {
        return parse_origins(settings, value);
    }
    return REJECT(settings, "unknown key `%.255s`; the keys are cluster, table, reports, "
                            "hold_seconds, new_host_wait_seconds, when_stale, at_least, "
                            "share_percent, has_envoy_panic, backups, keeps_removed_hosts, "
                            "origin and origins", key);
}

static bool parse_document(struct settings *settings, envoy_buffer json) {
    json_error_t error;
    settings->document = json_loadb(json.bytes, json.length, JSON_REJECT_DUPLICATES, &error);
    if (!json_is_object(settings->document)) {
        return REJECT(settings, "%s; use a google.protobuf.Struct with the key `cluster`",
                      json.length == 0     ? "it is missing or empty"
                      : settings->document ? "it is not a map"
                                           : error.text);
    }
    /* The name is read first, so that an error in any other key identifies the cluster. */
    settings->cluster = json_string_value(json_object_get(settings->document, "cluster"));
    const char *key;
    json_t *value;
    json_object_foreach(settings->document, key, value) {
        if (!parse_key(settings, key, value)) {
            return false;
        }
    }
    return settings->cluster ||
           REJECT(settings, "`cluster` is missing; set it to the name of the cluster");
}

bool settings_parse(struct settings *settings, envoy_buffer json) {
    *settings = (struct settings){.table = DEFAULT_TABLE,
                                  .reports = DEFAULT_REPORTS,
                                  .rule = {.at_least = 1, .when_stale = WATCHFIRE_LAST_RESORT}};
    if (!parse_document(settings, json)) {
        settings_free(settings);
        return false;
    }
    return true;
}

void settings_free(struct settings *settings) {
    json_decref(settings->origins);
    json_decref(settings->document);
}

static watchfire_name to_name(const char *text) {
    return (watchfire_name){text, text ? strlen(text) : 0};
}

watchfire_server settings_describe_host(const struct settings *settings, const char *address) {
    const char *origin = json_string_value(json_object_get(settings->origins, address));
    return (watchfire_server){
        .pool = to_name(settings->cluster),
        .address = to_name(address),
        .origin = to_name(origin ? origin : settings->origin),
    };
}
