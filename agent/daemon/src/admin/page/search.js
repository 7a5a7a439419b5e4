// Selects and sorts the entries and pools that the page shows.

import { recent } from "./history.js";
import { DOWN, DRAINING, FORCED, UNKNOWN, UP, compareNames, flagsOf, state, verdictOf } from "./state.js";

function matchesGlob(pieces, name) {
  if (!name.startsWith(pieces[0])) return false;
  let offset = pieces[0].length;
  for (let index = 1; index < pieces.length - 1; index++) {
    const found = name.indexOf(pieces[index], offset);
    if (found < 0) return false;
    offset = found + pieces[index].length;
  }
  return name.endsWith(pieces.at(-1)) && name.length - pieces.at(-1).length >= offset;
}

// Parses one term: a part of a name, a name with *, owner:NAME, reason:PART or is:VERDICT-OR-FLAG.
function parseTerm(term) {
  const [, kind, value] = term.match(/^(owner|reason|is):(.*)$/) || [null, "name", term];
  if (kind === "owner") return (it) => it.owner === value;
  if (kind === "reason") return (it) => it.reason.includes(value);
  if (kind === "is") return (it) => verdictOf(it) === value || flagsOf(it).some((flag) => flag.includes(value));
  const pieces = value.split("*");
  return pieces.length === 1 ? (it) => it.name.includes(value) : (it) => matchesGlob(pieces, it.name);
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

// Returns the entries that match `query` and have none of `hiddenVerdicts`, and their pools, worst first.
export function select(query, hiddenVerdicts, order) {
  const terms = query.split(/\s+/).filter(Boolean).map(parseTerm);
  const entries = state.sorted.filter((it) => !hiddenVerdicts.has(it.verdict) && terms.every((term) => term(it)));
  const pools = new Set();
  for (const entry of entries) if (entry.isOrigin && entry.pool !== null) pools.add(state.pools.get(entry.pool));
  return { entries: ORDERS[order](entries), pools: [...pools].sort(comparePools) };
}
