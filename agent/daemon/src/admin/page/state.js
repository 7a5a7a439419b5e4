// Keeps the page's copy of the agent's table, and groups its entries into origins and pools.

export const VERDICTS = ["unknown", "up", "down", "draining"];
export const [UNKNOWN, UP, DOWN, DRAINING] = VERDICTS.keys();
export const FORCED = 1, DEGRADED = 8;
const FLAGS = [[FORCED, "forced"], [4, "held"], [2, "carried"], [DEGRADED, "degraded"]];
const EVENTS_MAX = 200;

export const state = {
  // The last response of /v1/screen.
  screen: null,
  entries: new Map(),
  // The entries, sorted by name.
  sorted: [],
  events: [],
  // The number of origins for each verdict.
  counts: [0, 0, 0, 0],
  pools: new Map(),
  // The number of entries for each owner.
  owned: new Map(),
  avoided: new Set(),
  downHere: new Set(),
};

export const compareNames = (a, b) => (a.name < b.name ? -1 : a.name > b.name ? 1 : 0);
export const verdictOf = (entry) => VERDICTS[entry.verdict] || "unknown";

export function flagsOf(entry) {
  const words = FLAGS.filter(([bit]) => entry.flags & bit).map(([, word]) => word);
  if (entry.verdict === UP && state.avoided.has(entry.name)) words.push("avoided");
  if (entry.verdict === DOWN && !(entry.flags & FORCED) && state.downHere.has(entry.name)) words.push("local");
  return words;
}

// Returns the POOL of the name POOL/SERVER, or null. The slashes of a URL do not separate a pool.
function findPool(name) {
  const slash = name.indexOf("/");
  return slash < 0 || name.includes("://") ? null : name.slice(0, slash);
}

// Returns whether the entry describes one address of another entry. The targets of a group are origins.
function isAddress(name) {
  const slash = name.lastIndexOf("/");
  return slash >= 0 && /^(?:[\d.]+|\[.+\]):\d+$/.test(name.slice(slash + 1)) && state.entries.get(name.slice(0, slash))?.isGroup === false;
}

// Applies a response of /v1/screen. Returns true if the entries or their order may have changed.
export function applyScreen(screen) {
  const { entries } = state;
  if (screen.whole) entries.clear();
  if (state.screen?.life !== screen.life) state.events = [];
  state.screen = screen;
  // The first verdicts of new origins would displace all others.
  state.events = state.events.concat(screen.events.filter((it) => it.from !== "unknown" || it.to !== "up")).slice(-EVENTS_MAX);
  const rows = screen.origins;
  const local = screen.pop.local;
  const groups = new Set(local.groups);
  let hasNewNames = screen.whole || screen.gone.length > 0;
  rows.name.forEach((name, index) => {
    let entry = entries.get(name);
    if (!entry) entries.set(name, entry = { name, pool: findPool(name), isGroup: null, isOrigin: true });
    hasNewNames ||= entry.isGroup !== groups.has(name);
    entry.isGroup = groups.has(name);
    entry.verdict = rows.verdict[index];
    entry.flags = rows.flags[index];
    entry.reason = rows.reasons[rows.reason[index]];
    entry.owner = rows.owners[rows.owner[index]];
    entry.since = rows.since_ms[index];
  });
  for (const name of screen.gone) entries.delete(name);
  if (hasNewNames) {
    state.sorted = [...entries.values()].sort(compareNames);
    for (const entry of state.sorted) entry.isOrigin = !entry.isGroup && !isAddress(entry.name);
  }
  const avoided = new Set(local.avoided.map((it) => it.origin));
  const hasNewAvoidances = avoided.size !== state.avoided.size || [...avoided].some((name) => !state.avoided.has(name));
  state.avoided = avoided;
  state.downHere = new Set(local.down.map((it) => it.origin));
  const hasNewRows = hasNewNames || rows.name.length > 0;
  if (hasNewRows) countEntries();
  return hasNewRows || hasNewAvoidances;
}

function countEntries() {
  const counts = [0, 0, 0, 0], pools = new Map(), owned = new Map();
  for (const entry of state.sorted) {
    if (!entry.isGroup) owned.set(entry.owner, (owned.get(entry.owner) || 0) + 1);
    if (!entry.isOrigin) continue;
    counts[entry.verdict]++;
    if (entry.pool === null) continue;
    let pool = pools.get(entry.pool);
    if (!pool) pools.set(entry.pool, pool = { name: entry.pool, size: 0, counts: [0, 0, 0, 0], since: 0 });
    pool.size++;
    pool.counts[entry.verdict]++;
    pool.since = Math.max(pool.since, entry.since);
  }
  Object.assign(state, { counts, pools, owned });
}
