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

void wf_observe_fetch(VRT_CTX, struct wf_member *member) {
    static const struct vmod_priv_methods methods = {
        .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire fetch", .fini = finish_fetch};
    if (!ctx->bo || !atomic_load(&member->pool->observes_fetches)) {
        return;
    }
    /* The allocation fails if the workspace is full. */
    struct vmod_priv *task = VRT_priv_task(ctx, &methods);
    if (!task) {
        return;
    }
    /* The VCL retries the fetch, so the previous try has failed. */
    if (task->priv && ctx->bo->retries > 0) {
        record_outcome(task->priv, true);
    }
    task->priv = member;
    task->methods = &methods;
}
