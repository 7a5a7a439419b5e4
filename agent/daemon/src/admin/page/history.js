// Polls the POP's outages of the last 24 hours, and indexes them by origin and pool.
//
// One request normally covers all origins. If its response omits outages, as after a mass failure,
// the origins and pools that are on the screen are requested individually, from this server's record.

import { pause, request } from "./api.js";
import { DOWN, FORCED, state } from "./state.js";
import { now } from "./time.js";

export const PERIOD_MS = 24 * 3600 * 1000;
const OUTAGES_MAX = 2000, ROW_OUTAGES_MAX = 10000;
// The number of individual requests between two pauses.
const ROW_REQUESTS_MAX = 24;
// Only a report shows the outages that other servers have alone.
const REFRESH_MS = 30000, REPORT_REFRESH_MS = 10000;
// The minimum time between requests for all origins. It grows with the size of the response.
const PAUSE_MS = 2000, PAUSE_PER_OUTAGE_MS = 2;

// `wanted` maps the name pattern of each row that needs an individual request to the time of its last change.
export const recent = { history: null, error: "", isOutdated: true, wanted: new Map() };
// The individual responses, by name pattern.
const rows = new Map();
let prefetched = null;

export const escapeGlob = (name) => name.replace(/[*?[\]]/g, "[$&]");

// Indexes a response of /v1/outages that was requested with `limit`.
export function indexReport(report, limit) {
  const origins = new Map(), pools = new Map();
  const find = (map, name) => map.get(name) || map.set(name, { outages: [], summary: null }).get(name);
  for (const outage of report.outages) {
    find(origins, outage.origin).outages.push(outage);
    if (outage.pool != null && state.entries.get(outage.origin)?.isOrigin !== false) find(pools, outage.pool).outages.push(outage);
  }
  for (const summary of report.origins) find(origins, summary.name).summary = summary;
  for (const summary of report.pools) find(pools, summary.name).summary = summary;
  const hasAll = { origins: report.origins_omitted === 0, pools: report.pools.length < limit };
  return { report, origins, pools, hasAll };
}

// Returns the part of `history` about `name`, which is one of the "origins" or "pools".
export function findRecord(history, kind, name) {
  const { outages = [], summary = null } = history[kind].get(name) || {};
  // A report omits the outages of a combined entry if it has those of its addresses.
  const isCombined = kind === "origins" && summary?.outages > outages.length;
  const isComplete = (!history.report.outages_omitted && !isCombined) || (!summary && history.hasAll[kind]);
  return { report: history.report, outages, summary, isComplete };
}

// Returns the most complete record of an origin or pool, and schedules a request for what is missing.
export function findRecentRecord(kind, { name, since }) {
  const record = recent.history && findRecord(recent.history, kind, name);
  if (!record || record.isComplete) return record;
  const pattern = escapeGlob(name) + (kind === "pools" ? "/*" : "");
  recent.wanted.set(pattern, since);
  return rows.has(pattern) ? findRecord(rows.get(pattern).history, kind, name) : record;
}

export const findOutages = (name) => recent.history?.origins.get(name)?.outages || [];

// Returns the reason for the verdict of `entry`, with the status code or the error of a Down.
export function describeReason(entry) {
  const detail = entry.verdict === DOWN && !(entry.flags & FORCED)
    && findOutages(entry.name).findLast((it) => it.end_ms == null && it.cause === entry.reason)?.detail;
  return detail ? `${entry.reason} (${detail})` : entry.reason;
}

// Returns whether `outage` has changed a table without a transition of the shared verdict.
export const isExceptional = (outage) => !["down", "avoided"].includes(outage.kind);

// Returns the time since which the proxies have had the verdict of `entry`. The table has only that of the probes.
export function findSince(entry) {
  const own = findOutages(entry.name).filter((it) => isExceptional(it) && (it.all_servers || it.servers.includes(state.screen.pop.node)));
  return Math.max(entry.since, ...own.map((it) => it.end_ms ?? 0));
}

// The period starts at a full minute, so that the agent can give all pages the same response.
const requestRecent = (query) => request("/v1/outages", { since_ms: Math.max(0, Math.floor(now() / 60000) * 60000 - PERIOD_MS), ...query });

// Starts the first request, so that the agent answers it while the page loads the origins.
export function prefetchHistory() {
  prefetched = requestRecent({ local: true, limit: OUTAGES_MAX }).catch(() => null);
}

async function loadRows(onRow) {
  for (const name of rows.keys()) if (!recent.wanted.has(name)) rows.delete(name);
  const loadedAt = ([name, since]) => rows.get(name)?.since === since ? rows.get(name).requestedAt : 0;
  const due = [...recent.wanted].filter((it) => Date.now() - loadedAt(it) >= REFRESH_MS).sort((a, b) => loadedAt(a) - loadedAt(b));
  for (const [name, since] of due.slice(0, ROW_REQUESTS_MAX)) {
    rows.set(name, { since, requestedAt: Date.now(), history: indexReport(await requestRecent({ name, local: true, limit: ROW_OUTAGES_MAX }), ROW_OUTAGES_MAX) });
    onRow();
  }
}

// Calls `onAll` after a response for all origins, and `onRow` after any other response or an error.
export async function followHistory(onAll, onRow) {
  for (let requestedAt = 0, tookMs = 0; ; await pause(PAUSE_MS + PAUSE_PER_OUTAGE_MS * (recent.history?.report.outages.length || 0))) {
    try {
      if (recent.isOutdated || Date.now() - requestedAt >= REPORT_REFRESH_MS + 10 * tookMs) {
        // The first response has only this server's record, and may be older than the origins, so it is requested again.
        [recent.isOutdated, requestedAt] = [prefetched !== null, Date.now()];
        const report = await prefetched || await requestRecent({ limit: OUTAGES_MAX });
        [prefetched, tookMs] = [null, Date.now() - requestedAt];
        recent.history = indexReport(report, OUTAGES_MAX);
        recent.error = "";
        onAll();
      }
      await loadRows(onRow);
    } catch (error) {
      // The header reports a lost agent.
      if (error.status || error.name === "TimeoutError") recent.error = "Failed to load the history: " + error.message;
      recent.isOutdated = true;
      onRow();
    }
  }
}
