/* Observes the outcome of fetches. Varnish has no passive health checks, so
 * nothing else notices a failing backend while the table is stale. */
#include "vmod_watchfire.h"

static void record_outcome(struct wf_member *member, bool has_failed) {
    atomic_store(&member->failed_ns, has_failed ? watchfire_now_ns() : 0);
}

static void finish_fetch(VRT_CTX, void *member) {
    /* A failed connection or a timeout also has the status 503. */
    if (ctx->bo && ctx->bo->beresp->status != 0) {
        record_outcome(member, ctx->bo->beresp->status % 1000 >= 500);
    }
}

static const struct vmod_priv_methods methods = {
    .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire fetch", .fini = finish_fetch};

void wf_observe_retry(VRT_CTX) {
    if (!ctx->bo || ctx->bo->retries == 0) {
        return;
    }
    struct vmod_priv *task = VRT_priv_task_get(ctx, &methods);
    if (task && task->priv && task->len < (long)ctx->bo->retries) {
        struct wf_member *member = task->priv;
        task->priv = NULL;
        record_outcome(member, true);
        atomic_store(&member->pool->polled_ns, 0);
    }
}

void wf_observe_fetch(VRT_CTX, struct wf_member *member) {
    wf_observe_retry(ctx);
    if (!ctx->bo || !atomic_load(&member->pool->observes_fetches)) {
        return;
    }
    /* The allocation fails if the workspace is full. */
    struct vmod_priv *task = VRT_priv_task(ctx, &methods);
    if (task) {
        *task = (struct vmod_priv){.priv = member, .len = ctx->bo->retries, .methods = &methods};
    }
}
