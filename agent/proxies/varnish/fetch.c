/* Observes the outcome and the duration of fetches, for failure reports and for the pool's rules. */
#include "vmod_watchfire.h"

#include <vtim.h>

/* One try of a fetch. */
struct attempt {
    /* NULL once the outcome is recorded. */
    struct wf_member *member;
    unsigned retries;
    /* The bytes of request headers that the earlier tries have sent. */
    uint64_t sent_bytes;
    VCL_TIME began;
};

void wf_report(struct wf_reports *reports, struct wf_backend *backend, bool is_connect_failure) {
    uint64_t now_ns = watchfire_now_ns();
    int finding = watchfire_record_tries(&backend->outcomes, 0, !is_connect_failure, is_connect_failure, now_ns);
    if (finding == 0 || !reports->reporter) {
        return;
    }
    char origin[WATCHFIRE_NAME_BYTES];
    watchfire_answer answer;
    watchfire_server server = wf_backend_describe(backend);
    const watchfire_table *table = watchfire_lazy_table(backend->table->handle, now_ns);
    int result = watchfire_match(table, &server, now_ns, origin, &answer);
    if (result <= 0) {
        return;
    }
    result = watchfire_report_finding(reports->reporter, &backend->outcomes, finding, origin, result);
    if (result < 0 && result != atomic_exchange(&reports->logged_error, result)) {
        wf_log("backend %s: failed to send a report: %s; check the agent's reports.socket",
               backend->director->vdir->cli_name, VAS_errtxt(-result));
    }
}

bool wf_is_reported_status(int status) {
    return status == 403 || status == 500 || (status >= 502 && status <= 504);
}

static void record_outcome(VRT_CTX, struct attempt *attempt, bool has_failed, bool is_reported) {
    atomic_store(&attempt->member->failed_ns, has_failed ? watchfire_now_ns() : 0);
    if (is_reported) {
        wf_report(&attempt->member->pool->reports, attempt->member->target,
                  ctx->bo->acct.bereq_hdrbytes == attempt->sent_bytes);
    } else {
        watchfire_record_success(&attempt->member->target->outcomes);
    }
    /* A try without a response keeps the time of an earlier one. */
    VCL_TIME ended = ctx->bo->t_resp >= attempt->began ? ctx->bo->t_resp : VTIM_real();
    VCL_DURATION duration = ended > attempt->began ? ended - attempt->began : 0;
    VCL_DURATION timeout = attempt->member->target->details->first_byte_timeout;
    watchfire_record_duration(&attempt->member->target->outcomes, (uint32_t)(duration * 1e3),
                              timeout > 0 && timeout < 60 ? (uint32_t)(timeout * 1e3) : 0, is_reported,
                              watchfire_now_ns());
    attempt->member = NULL;
}

static void finish_fetch(VRT_CTX, void *priv) {
    struct attempt *attempt = priv;
    if (attempt->member && ctx->bo && ctx->bo->beresp->status != 0) {
        /* A failed connection or a timeout also has the status 503. */
        int status = ctx->bo->beresp->status % 1000;
        record_outcome(ctx, attempt, status >= 500, wf_is_reported_status(status));
    }
}

static const struct vmod_priv_methods methods = {
    .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire fetch", .fini = finish_fetch};

void wf_observe_retry(VRT_CTX) {
    if (!ctx->bo || ctx->bo->retries == 0) {
        return;
    }
    struct vmod_priv *task = VRT_priv_task_get(ctx, &methods);
    struct attempt *attempt = task ? task->priv : NULL;
    if (attempt && attempt->member && attempt->retries < (unsigned)ctx->bo->retries) {
        struct vmod_watchfire_pool *pool = attempt->member->pool;
        record_outcome(ctx, attempt, true, true);
        if (atomic_load(&pool->observes_fetches)) {
            atomic_store(&pool->polled_ns, 0);
        }
    }
}

void wf_observe_fetch(VRT_CTX, struct wf_member *member) {
    wf_observe_retry(ctx);
    if (!ctx->bo) {
        return;
    }
    /* The allocations fail if the workspace is full. */
    struct vmod_priv *task = VRT_priv_task(ctx, &methods);
    if (task && !task->priv) {
        task->priv = WS_Alloc(ctx->ws, sizeof(struct attempt));
        task->methods = &methods;
    }
    if (task && task->priv) {
        *(struct attempt *)task->priv =
            (struct attempt){member, ctx->bo->retries, ctx->bo->acct.bereq_hdrbytes, VTIM_real()};
    }
}
