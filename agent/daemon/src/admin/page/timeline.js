// Draws the bar of the last 24 hours. Each state has its own height, so it is legible without colour.

import { formatCount, make } from "./dom.js";
import { PERIOD_MS } from "./history.js";
import { UNKNOWN } from "./state.js";
import { formatDuration, formatTime } from "./time.js";

const CELLS = 96;
const CELL_MS = PERIOD_MS / CELLS;
// The class, the description and the height of each level, from the least to the most severe.
const LEVELS = [["healthy", "no outage", 4], ["drained", "drained", 7], ["partial", "partial outage", 10], ["failed", "down", 16]];
const [HEALTHY, DRAINED, PARTIAL, FAILED] = LEVELS.keys();
const HEIGHT = 16;

function drawRect(level, from, to, title) {
  const [name, , height] = LEVELS[level];
  return make("rect", { class: name, x: from.toFixed(2), width: (to - from).toFixed(2), y: HEIGHT - height, height }, make("title", null, title));
}

const drawFrame = (label, rects) => make("svg",
  { class: "timeline", viewBox: `0 0 ${CELLS} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label },
  make("title", null, label), make("line", { class: "unrecorded", x1: 0, x2: CELLS, y1: HEIGHT - 1, y2: HEIGHT - 1 }), ...rects);

// Returns the worst level of each cell. FAILED requires that all `size` origins were Down or drained
// at once, and that one of them was Down.
function findLevels(outages, size, start, end) {
  const levels = new Array(CELLS).fill(HEALTHY);
  const raise = (level, from, to) => {
    const last = Math.min(CELLS - 1, Math.floor((to - start) / CELL_MS));
    for (let cell = Math.max(0, Math.floor((from - start) / CELL_MS)); cell <= last; cell++) levels[cell] = Math.max(levels[cell], level);
  };
  const changes = [];
  for (const { kind, origin, start_ms: from, end_ms: to } of outages) {
    raise(kind === "drained" ? DRAINED : PARTIAL, from, to ?? end);
    if (kind !== "avoided") changes.push([from, origin, kind, 1], [to ?? end, origin, kind, -1]);
  }
  const unused = new Map();
  let previous = start, failures = 0;
  for (const [time, origin, kind, step] of changes.sort((a, b) => a[0] - b[0])) {
    if (unused.size >= size && failures > 0 && time > previous) raise(FAILED, previous, time);
    const depth = (unused.get(origin) || 0) + step;
    if (depth) unused.set(origin, depth);
    else unused.delete(origin);
    if (kind !== "drained") failures += step;
    previous = time;
  }
  return levels;
}

// Returns the parts of `outage` in which an agent was running.
const clipToRecord = (outage, { recorded }) => recorded
  .map((it) => ({ ...outage, start_ms: Math.max(outage.start_ms, it.start_ms), end_ms: Math.min(outage.end_ms ?? Infinity, it.end_ms) }))
  .filter((it) => it.start_ms <= it.end_ms);

// Rounds down, so that a period with downtime never reads 100 %.
const formatAvailability = (fraction) => fraction >= 1 ? "100 %" : (Math.floor(fraction * 10000) / 100).toFixed(2) + " %";

// Returns the bar and the availability of `size` origins, which have had no verdict since `unknownSince`.
function draw(record, size, unknownSince) {
  if (!record) return [drawFrame("no record", []), "–"];
  const { report, outages, summary, isComplete } = record;
  const end = report.until_ms, start = end - PERIOD_MS;
  const rects = [];
  // A time in which outages may be missing is not drawn as healthy.
  for (const period of isComplete ? report.recorded : []) {
    const from = Math.max(start, period.start_ms), to = Math.min(period.end_ms, unknownSince);
    if (to <= from) continue;
    const right = (to - start) / CELL_MS;
    rects.push(drawRect(HEALTHY, Math.min((from - start) / CELL_MS, right - .5), right, `recorded from ${formatTime(from)} to ${formatTime(to)}`));
  }
  const hasRecord = rects.length > 0;
  const levels = findLevels(outages.flatMap((it) => clipToRecord(it, report)), size, start, end);
  for (let from = 0, to = 1; to <= CELLS; to++) {
    if (levels[to] === levels[from]) continue;
    if (levels[from] !== HEALTHY) {
      rects.push(drawRect(levels[from], from, to, `${LEVELS[levels[from]][1]} between ${formatTime(start + from * CELL_MS)} and ${formatTime(start + to * CELL_MS)}`));
    }
    from = to;
  }
  const label = summary ? formatCount(summary.outages, "outage") + ", downtime " + formatDuration(summary.downtime_ms)
    : hasRecord ? "no outage recorded" : "no record";
  return [drawFrame(label, rects), summary ? formatAvailability(summary.availability) : hasRecord ? "100 %" : "–"];
}

export const drawOrigin = (record, entry) => draw(record, 1, entry.verdict === UNKNOWN ? entry.since : Infinity);
export const drawPool = (record, pool) => draw(record, pool.size, pool.counts[UNKNOWN] === pool.size ? pool.since : Infinity);

export function drawLegend() {
  const item = (text, rects) => make("span", null, drawFrame(text, rects), " " + text);
  return [...LEVELS.map(([, text], level) => item(text, [drawRect(level, 0, CELLS, text)])), item("no record", [])];
}
