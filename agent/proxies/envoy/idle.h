/* Tells whether Envoy's main thread has finished its work, which the ABI does not signal. */
#ifndef WATCHFIRE_ENVOY_IDLE_H
#define WATCHFIRE_ENVOY_IDLE_H

#include <stdbool.h>

/* Returns the kernel's ID of the calling thread. */
long current_thread_id(void);

/* Returns whether a thread of this process waits in its event loop, or false if /proc does not say. */
bool is_thread_idle(long thread_id);

#endif
