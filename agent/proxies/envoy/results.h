/* Decides when each of Envoy's checks is answered. The caller serializes all calls.
 *
 * Deferred checks. Envoy adds hosts one at a time, checks each at once, and does not signal the
 * last. The pool rule would take a Down host at the head of the list for a pool in panic mode. The
 * first result of a host is therefore deferred until a later periodic check. If there is none, for
 * example while Envoy starts, results_run_timer reports the result. A new cluster receives no
 * requests until each of its hosts has a result, and a starting Envoy does not listen. At the start,
 * the timer therefore reports the results as soon as Envoy's main thread is idle.
 *
 * Held checks. Envoy starts a host's interval only when its check is answered. With `hold_seconds`,
 * a check stays unanswered until the host's health changes, so an idle host costs nothing.
 *
 * The pacer. Envoy 1.40 queues each result, and crashes if it frees the cluster while the result is
 * queued. A result from another thread would often wait behind a CDS update. The checks of one host
 * in the process, the pacer, are therefore never held. They give the module a timer on Envoy's main
 * thread, which answers the held checks of all pools. */
#ifndef WATCHFIRE_ENVOY_RESULTS_H
#define WATCHFIRE_ENVOY_RESULTS_H

#include "pool.h"

/* Answers, defers or holds the check that Envoy has started for `host`. */
void results_start_check(struct host *host, uint64_t now_ns);

/* Records that Envoy has marked `host` unhealthy, because its check was not answered in time. */
void results_record_timeout(struct host *host, uint64_t now_ns);

/* Call these after a host was added, and before a host is removed. */
void results_add_host(const struct host *host, uint64_t now_ns);
void results_remove_host(const struct host *host, uint64_t now_ns);

/* Returns when results_run_timer is next due, or UINT64_MAX if it has nothing to do. */
uint64_t results_timer_due_ns(void);

/* Answers the checks that cannot wait for Envoy's main thread any longer. */
void results_run_timer(uint64_t now_ns);

/* Makes the next check of the pacer visit the pools, although no table has changed. */
void results_expedite(void);

#endif
