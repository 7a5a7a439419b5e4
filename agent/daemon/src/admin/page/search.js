// Selects and sorts the entries and pools that the page shows.

import { describeReason, recent } from "./history.js";
import { DOWN, DRAINING, FORCED, UNKNOWN, UP, compareNames, flagsOf, state, verdictOf } from "./state.js";

// Converts a pattern of `watchfire top`, with *, ? and [...], to regular expressions for the pieces between its stars.
// A single expression could take exponential time.
function parseGlob(glob) {
  const escape = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const pieces = [""];
  for (const [token, not, set] of glob.matchAll(/\[(!?)(.[^\]]*)\]|./gsu)) {
    if (token === "*") pieces.push("");
    else pieces[pieces.length - 1] += token === "?" ? "." : set ? `[${not && "^"}${escape(set)}]` : escape(token);
  }
  return pieces.map((piece, index) => new RegExp((index ? "" : "^") + piece + (index === pieces.length - 1 ? "$" : ""), "gsu"));
}

function matchesGlob(pieces, name) {
  let offset = 0;
  return pieces.every((piece) => {
    piece.lastIndex = offset;
    const isFound = piece.test(name);
    offset = piece.lastIndex;
    return isFound;
  });
}

// Parses one lowercase term: a part of a name, a status code, a pattern with *, owner:NAME, reason:PART or is:VERDICT-OR-FLAG.
function parseTerm(term) {
  const [, kind, value] = term.match(/^(owner|reason|is):(.*)$/) || [null, "name", term];
  if (kind === "owner") return (it) => it.owner.toLowerCase() === value;
  if (kind === "reason") return (it) => describeReason(it).toLowerCase().includes(value);
  if (kind === "is") return (it) => verdictOf(it) === value || flagsOf(it).some((flag) => flag.includes(value));
  try {
    const pieces = parseGlob(value);
    if (pieces.length > 1) return (it) => matchesGlob(pieces, it.name.toLowerCase());
  } catch {
    // A pattern with an invalid range matches as a part of a name.
  }
  return (it) => it.name.toLowerCase().includes(value) || describeReason(it).endsWith(`(status ${value})`);
}

function rankEntry(entry) {
  if (entry.verdict === DOWN) return entry.flags & FORCED ? 1 : 0;
  if (entry.verdict !== UP) return entry.verdict === DRAINING ? 3 : 2;
  if (entry.flags || state.avoided.has(entry.name)) return 4;
  return recent.history?.origins.has(entry.name) ? 5 : 6;
}

// The entries are already sorted by name, and sorting is stable.
const ORDERS = {
  verdict(entries) {
    const ranks = [[], [], [], [], [], [], []];
    for (const entry of entries) ranks[rankEntry(entry)].push(entry);
    // The longest outages come first.
    ranks[0].sort((a, b) => a.since - b.since);
    return [].concat(...ranks);
  },
  name: (entries) => entries,
  owner: (entries) => entries.sort((a, b) => (a.owner < b.owner ? -1 : a.owner > b.owner ? 1 : 0)),
  since: (entries) => entries.sort((a, b) => b.since - a.since),
};

function comparePools(a, b) {
  const share = (verdict) => b.counts[verdict] / b.size - a.counts[verdict] / a.size;
  const unusable = (pool) => (pool.counts[DOWN] + pool.counts[DRAINING]) / pool.size;
  const degraded = (pool) => recent.history?.pools.get(pool.name)?.summary?.degraded_ms || 0;
  return unusable(b) - unusable(a) || share(DOWN) || share(UNKNOWN) || degraded(b) - degraded(a) || compareNames(a, b);
}

// Returns the entries that match `query` and have `onlyVerdict` unless that is null, and their pools, worst first.
export function select(query, onlyVerdict, order) {
  const terms = query.toLowerCase().split(/\s+/).filter(Boolean).map(parseTerm);
  const entries = state.sorted.filter((it) => (onlyVerdict ?? it.verdict) === it.verdict && terms.every((term) => term(it)));
  const pools = new Set();
  for (const entry of entries) if (entry.isOrigin && entry.pool !== null) pools.add(state.pools.get(entry.pool));
  return { entries: ORDERS[order](entries), pools: [...pools].sort(comparePools) };
}
