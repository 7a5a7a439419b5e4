// Polls this server's outages of the last 24 hours, and indexes them by origin and pool.

import { pause, request } from "./api.js";
import { state } from "./state.js";
import { now } from "./time.js";

export const PERIOD_MS = 24 * 3600 * 1000;
const OUTAGES_MAX = 10000;
const REFRESH_MS = 30000;
// The minimum time between requests. It grows with the size of the response.
const PAUSE_MS = 2000, PAUSE_PER_OUTAGE_MS = 2;

export const recent = { history: null, error: "", isOutdated: true };

// Indexes a response of /v1/outages that was requested with `limit`.
export function indexReport(report, limit) {
  const origins = new Map(), pools = new Map();
  const find = (map, name) => map.get(name) || map.set(name, { outages: [], summary: null }).get(name);
  for (const outage of report.outages) {
    find(origins, outage.origin).outages.push(outage);
    if (outage.pool != null) find(pools, outage.pool).outages.push(outage);
  }
  for (const summary of report.origins) find(origins, summary.name).summary = summary;
  for (const summary of report.pools) find(pools, summary.name).summary = summary;
  return { report, origins, pools, hasAllOrigins: report.origins_omitted === 0, hasAllPools: report.pools.length < limit };
}

// Calls `onChange` after each request. Requests are sent early if `recent.isOutdated` is set.
export async function followHistory(onChange) {
  for (let requestedAt = 0; ; await pause(PAUSE_MS + PAUSE_PER_OUTAGE_MS * (recent.history?.report.outages.length || 0))) {
    if (!recent.isOutdated && Date.now() - requestedAt < REFRESH_MS) continue;
    // A change during the request, or just before it, may be missing from the response.
    recent.isOutdated = state.screen.origins.name.length > 0 && !state.screen.whole;
    requestedAt = Date.now();
    try {
      const report = await request("/v1/outages", { since_ms: Math.max(0, now() - PERIOD_MS), local: true, limit: OUTAGES_MAX });
      recent.history = indexReport(report, OUTAGES_MAX);
      recent.error = "";
    } catch (error) {
      recent.error = "Failed to load the history: " + error.message;
      recent.isOutdated = true;
    }
    onChange();
  }
}
