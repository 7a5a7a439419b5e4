// Renders the lists of origins and pools.

import { $, MARKS, badge, make, originButton, row, searchButton, setText, update } from "./dom.js";
import { PERIOD_MS, describeReason, escapeGlob, findRecentRecord, findSince, recent } from "./history.js";
import { DOWN, DRAINING, UNKNOWN, UP, flagsOf, state, verdictOf } from "./state.js";
import { age, formatDuration } from "./time.js";
import { drawOrigin, drawPool } from "./timeline.js";

// On a phone, the pools are below the origins.
const FIRST_ROWS = { list: matchMedia("(max-width: 42rem)").matches ? 8 : 14, pools: 8 };
const MORE_ROWS = 50, ROWS_MAX = 500;
let limits = { ...FIRST_ROWS };

export function showMoreRows(id) {
  limits[id] = Math.min(ROWS_MAX, limits[id] + MORE_ROWS);
}

export function resetRows() {
  limits = { ...FIRST_ROWS };
}

function renderOrigin(entry) {
  // Only an override drains an origin.
  const flags = flagsOf(entry).filter((flag) => flag !== "forced" || entry.verdict !== DRAINING);
  return row(originButton(entry.name), [badge(verdictOf(entry)), flags.length ? " (" + flags.join(", ") + ")" : ""],
    entry.since ? age(findSince(entry)) : "–", describeReason(entry), entry.owner, ...drawOrigin(findRecentRecord("origins", entry), entry));
}

function renderPool(pool) {
  const verdict = verdictOf({ verdict: [DOWN, UNKNOWN, DRAINING].find((code) => pool.counts[code]) ?? UP });
  const isPartial = verdict === "down" && pool.counts[UP] > 0;
  const title = [UP, DOWN, DRAINING, UNKNOWN].filter((code) => pool.counts[code]).map((code) => pool.counts[code] + " " + verdictOf({ verdict: code })).join(", ");
  // A space would separate two terms of the search.
  const name = searchButton(pool.name, escapeGlob(pool.name).replace(/\s/g, "?") + "/*");
  return row(make("span", { class: "verdict " + (isPartial ? "unknown" : verdict), title }, isPartial ? "!" : MARKS[verdict]),
    [name, ": ", make("span", { class: "count", title }, pool.counts[UP] + " of " + pool.size)], ...drawPool(findRecentRecord("pools", pool), pool));
}

function renderTable(id, items, render) {
  update($(id).tBodies[0], items.slice(0, limits[id]).map(render));
  $(id + "-more").hidden = items.length <= limits[id] || limits[id] === ROWS_MAX;
}

function describeSelection(selected, total, limit, noun) {
  if (total === 0) return `There are no ${noun}.`;
  if (selected < total) return `${selected} of ${total} ${noun} match.` + (selected > limit ? ` The first ${limit} are listed.` : "");
  return total > limit ? `The first ${limit} of ${total} ${noun} are listed.` : "";
}

function describeRecord() {
  if (recent.error || !recent.history) return recent.error;
  const { recorded, until_ms: end, truncated } = recent.history.report;
  const ms = recorded.reduce((sum, it) => sum + Math.max(0, it.end_ms - Math.max(it.start_ms, end - PERIOD_MS)), 0);
  return `The POP has recorded ${ms > PERIOD_MS - 60000 ? "all" : formatDuration(ms)} of the last 24 hours.`
    + (truncated.length ? " Its history is incomplete, so outages may be missing." : "");
}

export function renderLists({ entries, pools }) {
  recent.wanted.clear();
  renderTable("list", entries, renderOrigin);
  renderTable("pools", pools, renderPool);
  const unlisted = entries.slice(limits.list).filter((it) => it.verdict === DOWN).length;
  setText($("shown"), describeSelection(entries.length, state.entries.size, limits.list, "entries")
    + (unlisted ? ` Of the others, ${unlisted} ${unlisted === 1 ? "is" : "are"} down.` : ""));
  setText($("pools-shown"), describeSelection(pools.length, state.pools.size, limits.pools, "pools"));
  $("pools-section").hidden = state.pools.size === 0;
  setText($("recorded"), describeRecord());
}
