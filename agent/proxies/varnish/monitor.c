/* Reports the state of a warm VCL to the agent, for `watchfire doctor`. An idle
 * Varnish calls no function of the VMOD, so the reports need their own thread. */
#include <semaphore.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

#include "vmod_watchfire.h"

#define HEARTBEAT_INTERVAL_S 2

struct wf_heartbeat {
    const struct vmod_watchfire_pool *pools;
    const struct wf_table *tables;
    char name[WATCHFIRE_NAME_BYTES];
    pthread_t thread;
    sem_t stop;
};

/* Reads only fields that do not change after vcl_init, so it takes no lock. */
static void send_heartbeat(const struct wf_heartbeat *heartbeat, const struct wf_table *table) {
    uint64_t now_ns = watchfire_now_ns();
    const watchfire_table *reader = watchfire_lazy_table(table->handle, now_ns);
    size_t servers = 0, matched = 0;
    for (const struct vmod_watchfire_pool *pool = heartbeat->pools; pool; pool = pool->next) {
        for (size_t i = 0; pool->table == table && i < pool->count; i++, servers++) {
            watchfire_server server = wf_describe_member(pool->members[i]);
            int coverage = watchfire_coverage(reader, &server, now_ns);
            matched += coverage == WATCHFIRE_COVERED || coverage == WATCHFIRE_UNVERIFIED ||
                       (coverage == WATCHFIRE_UNKNOWN_ADDRESS && !pool->members[i]->has_probe);
        }
    }
    watchfire_lazy_heartbeat(table->handle, heartbeat->name, servers, matched, now_ns);
}

static void *run(void *argument) {
    struct wf_heartbeat *heartbeat = argument;
    struct timespec due;
    do {
        for (const struct wf_table *table = heartbeat->tables; table; table = table->next) {
            send_heartbeat(heartbeat, table);
        }
        AZ(clock_gettime(CLOCK_MONOTONIC, &due));
        due.tv_sec += HEARTBEAT_INTERVAL_S;
    } while (sem_clockwait(&heartbeat->stop, CLOCK_MONOTONIC, &due) != 0);
    return NULL;
}

struct wf_heartbeat *wf_heartbeat_start(VRT_CTX, const struct vmod_watchfire_pool *pools,
                                        const struct wf_table *tables) {
    struct wf_heartbeat *heartbeat = malloc(sizeof *heartbeat);
    AN(heartbeat);
    *heartbeat = (struct wf_heartbeat){.pools = pools, .tables = tables};
    AZ(sem_init(&heartbeat->stop, 0, 0));
    snprintf(heartbeat->name, sizeof heartbeat->name, "Varnish (process %d, VCL %s)", (int)getpid(),
             VCL_Name(ctx->vcl));
    if (pthread_create(&heartbeat->thread, NULL, run, heartbeat) != 0) {
        wf_log("failed to start a thread, so `watchfire doctor` does not list this VCL");
        free(heartbeat);
        return NULL;
    }
    return heartbeat;
}

void wf_heartbeat_stop(struct wf_heartbeat **pointer) {
    struct wf_heartbeat *heartbeat = *pointer;
    if (!heartbeat) {
        return;
    }
    AZ(sem_post(&heartbeat->stop));
    AZ(pthread_join(heartbeat->thread, NULL));
    free(heartbeat);
    *pointer = NULL;
}
