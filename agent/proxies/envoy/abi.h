/* The part of Envoy's dynamic module ABI that this module uses. Envoy defines the ABI in
 * source/extensions/dynamic_modules/abi/abi.h, and does not change a released declaration. */
#ifndef WATCHFIRE_ENVOY_ABI_H
#define WATCHFIRE_ENVOY_ABI_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The ABI version of Envoy 1.40. Envoy logs a different version, but still loads the module. */
#define ENVOY_ABI_VERSION "v0.2.0"

/* Bytes that are not NUL-terminated and are valid only during the current call. */
typedef struct {
    const char *bytes;
    size_t length;
} envoy_buffer;

typedef enum { ENVOY_UNHEALTHY = 0, ENVOY_DEGRADED = 1, ENVOY_HEALTHY = 2 } envoy_health;
typedef enum { ENVOY_INFO = 2, ENVOY_WARNING = 3, ENVOY_ERROR = 4 } envoy_log_level;
typedef enum { ENVOY_RESPONSE_CODE = 15 } envoy_attribute;

/* Except for the first, these are nanoseconds since the start of the try, or -1. */
typedef struct {
    int64_t start_time, complete, first_sent, last_sent, first_received, last_received;
    int64_t first_forwarded, last_forwarded;
} envoy_timing;

/* The response flags UT, UR, UF, UC and UPE of Envoy's access log. */
#define ENVOY_UPSTREAM_TIMEOUT 0x4u
#define ENVOY_UPSTREAM_RESET 0x10u
#define ENVOY_UPSTREAM_CONNECT_FAILURE 0x20u
#define ENVOY_UPSTREAM_CLOSED 0x40u
#define ENVOY_UPSTREAM_PROTOCOL_ERROR 0x800000u

#pragma GCC visibility push(default)

/* Functions of the module. Envoy has one config per cluster and one session per host. */
const char *envoy_dynamic_module_on_program_init(void);
void *envoy_dynamic_module_on_health_checker_config_new(void *envoy_config, envoy_buffer name,
                                                        envoy_buffer json);
void envoy_dynamic_module_on_health_checker_config_destroy(void *config);
void *envoy_dynamic_module_on_health_checker_session_new(void *config, void *envoy_session);
void envoy_dynamic_module_on_health_checker_session_on_interval(void *session, void *envoy_session);
void envoy_dynamic_module_on_health_checker_session_on_timeout(void *session);
void envoy_dynamic_module_on_health_checker_session_destroy(void *session);

/* Envoy has one config per access logger, and one logger per config and thread. */
void *envoy_dynamic_module_on_access_logger_config_new(void *envoy_config, envoy_buffer name,
                                                       envoy_buffer json);
void envoy_dynamic_module_on_access_logger_config_destroy(void *config);
void *envoy_dynamic_module_on_access_logger_new(void *config, void *envoy_logger);
void envoy_dynamic_module_on_access_logger_log(void *envoy_logger, void *logger, int log_type);
void envoy_dynamic_module_on_access_logger_destroy(void *logger);

/* Functions of Envoy. Any thread may log, and may report through a scheduler. */
void envoy_dynamic_module_callback_log(envoy_log_level level, envoy_buffer message);
bool envoy_dynamic_module_callback_health_checker_get_host_address(void *envoy_session,
                                                                   envoy_buffer *address);
void *envoy_dynamic_module_callback_health_checker_scheduler_new(void *envoy_session);
void envoy_dynamic_module_callback_health_checker_scheduler_report(void *scheduler,
                                                                   envoy_health health);
void envoy_dynamic_module_callback_health_checker_scheduler_delete(void *scheduler);
uint64_t envoy_dynamic_module_callback_access_logger_get_response_flags(void *envoy_logger);
void envoy_dynamic_module_callback_access_logger_get_timing_info(void *envoy_logger, envoy_timing *timing);
bool envoy_dynamic_module_callback_access_logger_get_attribute_int(void *envoy_logger,
                                                                   envoy_attribute attribute,
                                                                   uint64_t *value);
bool envoy_dynamic_module_callback_access_logger_get_upstream_cluster(void *envoy_logger,
                                                                      envoy_buffer *name);
bool envoy_dynamic_module_callback_access_logger_get_upstream_remote_address(void *envoy_logger,
                                                                             envoy_buffer *ip,
                                                                             uint32_t *port);

#pragma GCC visibility pop

#endif
