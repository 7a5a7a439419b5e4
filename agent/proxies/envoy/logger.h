/* Turns the failed tries that Envoy's workers log into failure reports. A worker only queues a
 * failure, so that it never waits for the evaluation of a pool. */
#ifndef WATCHFIRE_ENVOY_LOGGER_H
#define WATCHFIRE_ENVOY_LOGGER_H

#include <stdbool.h>

/* Counts the try that `envoy_logger` describes, and returns whether that has queued a report.
 * Any thread may call this function. */
bool logger_record_try(void *envoy_logger);

/* Reports the oldest queued failure. Returns false if there is none. The caller must serialize this
 * call with all calls on pools. */
bool logger_send_report(void);

#endif
