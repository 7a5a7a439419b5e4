/* Passes the tries that Envoy's workers log to the pools, and reports their failures. A worker only
 * queues an event, so that it never waits for the evaluation of a pool. */
#ifndef WATCHFIRE_ENVOY_LOGGER_H
#define WATCHFIRE_ENVOY_LOGGER_H

#include <stdbool.h>

/* Counts the try that `envoy_logger` describes, and returns whether that has queued an event.
 * Any thread may call this function. */
bool logger_record_try(void *envoy_logger);

/* Handles the oldest queued event. Returns false if there is none. The caller must serialize this
 * call with all calls on pools. */
bool logger_handle_event(void);

#endif
