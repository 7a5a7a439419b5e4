// Shows one origin's explanation, outages and probes, and refreshes them while the dialog is open.

import { pause, request } from "./api.js";
import { $, badge, formatCount, kindBadge, make, note, row, table, update } from "./dom.js";
import { escapeGlob, findOutages, findRecord, indexReport } from "./history.js";
import { state } from "./state.js";
import { age, formatPreciseDuration, formatTime, localizeTimes, timestamp } from "./time.js";
import { drawOrigin } from "./timeline.js";

const WHY_REFRESH_MS = 2000;
// A request for outages goes to every member, so it is repeated early only if the entry changes.
const OUTAGES_REFRESH_MS = 30000;
const OUTAGES_MAX = 1000, OUTAGES_SHOWN = 50, PROBES_SHOWN = 20;

// The origin of the open dialog, and the last responses or errors about it.
let current = null;

const heading = (text) => make("h3", null, text);
// Without a response, the dialog keeps its content, and the page shows that the agent is lost.
const keepUnlessRefused = (previous) => (error) => error.status || !previous ? error : previous;
const alarm = (error) => make("p", { class: "alarm" }, error.message);

// Returns a table whose rows wrap on a phone, where the cells under `labelled` then show their heading.
function records(heads, labelled, rows) {
  for (const { cells } of rows) for (const head of labelled) cells[heads.indexOf(head)].dataset.label = head.toLowerCase();
  return make("div", { class: "records" }, table(heads, rows));
}

function renderFact({ label, text }) {
  const [first, ...rest] = localizeTimes(text).split("\n");
  return [make("dt", /^[A-Z]/.test(label) ? { class: "down" } : null, label),
    make("dd", null, first, ...(rest.length ? [make("pre", null, rest.join("\n"))] : []))];
}

function renderOutage(outage, name) {
  const duration = outage.end_ms == null ? [age(outage.start_ms), ", ongoing"]
    : (outage.end_unrecorded ? "at least " : "") + formatPreciseDuration(outage.duration_ms);
  return row(timestamp(outage.start_ms), kindBadge(outage.kind), duration,
    (outage.origin === name ? "" : outage.origin + ": ") + outage.cause + (outage.operator ? " by " + outage.operator : "") + (outage.detail ? " (" + outage.detail + ")" : ""),
    outage.all_servers ? "all" : outage.servers.join(", "),
    outage.detection_ms == null ? "" : formatPreciseDuration(outage.detection_ms));
}

function renderOutages({ name, outages: report }) {
  if (!report) return [note("Loading")];
  if (report instanceof Error) return [alarm(report)];
  const [bar, availability] = drawOrigin(findRecord(indexReport(report, OUTAGES_MAX), "origins", name), state.entries.get(name) || { name });
  const rows = report.outages.slice(-OUTAGES_SHOWN).map((outage) => renderOutage(outage, name)).reverse();
  const isShortened = report.outages.length + report.outages_omitted > rows.length;
  return [
    bar, make("p", { class: "axis note" }, ...["24 h ago", "12 h ago", "now"].map((text) => make("span", null, text))),
    ...(rows.length ? [records(["Start", "Kind", "Duration", "Cause", "Servers", "Detected in"], ["Servers", "Detected in"], rows)] : []),
    note(`${rows.length ? "The availability is " + availability : "There is no outage"} in the record of `
      + `${formatCount(report.servers.length, "server")} since ${formatTime(report.since_ms)}.`
      + (isShortened ? " The command watchfire outages also lists the older outages." : "")
      + (report.truncated.length ? " The history is incomplete, so outages may be missing." : "")),
    ...report.unanswered.map((it) => make("p", { class: "alarm notice" }, `The history of ${it.name} is missing: ${it.detail}`)),
  ];
}

function renderTransitions(why) {
  if (!why.history.length) return [];
  const describe = ({ to, reason, since_ms: since }) => {
    const detail = to === "down" && why.spans.find((span) => span.kind === "down" && span.began_ms === since)?.detail;
    return detail ? `${reason} (${detail})` : reason;
  };
  const rows = why.history.map((it) => row(timestamp(it.since_ms), badge(it.from), badge(it.to), describe(it), it.owner
    + (it.reported_by ? " (reported by " + it.reported_by + ")" : "")
    + (it.opinions ? " (second opinions: " + it.opinions.map((vote) => vote.node + " " + vote.said).join(", ") + ")" : "")));
  return [heading("Recent transitions"), records(["Time", "From", "To", "Reason", "Owner"], ["To", "Owner"], rows.reverse())];
}

function renderProbes(why) {
  const parts = [];
  if (why.probes.length) {
    const ms = (us) => us == null ? "" : (us / 1000).toFixed(2);
    const rows = why.probes.slice(-PROBES_SHOWN).map((it) => row(timestamp(it.at_ms),
      (it.outcome === "fail" ? "✕ " : "") + it.reason + (it.status ? " " + it.status : ""), ms(it.connect_us), ms(it.tls_us), ms(it.first_byte_us), ms(it.total_us)));
    parts.push(heading("Recent probes by this agent (ms)"), table(["Time", "Outcome", "Connect", "TLS", "First byte", "Total"], rows.reverse()));
  } else if (!why.probed_here && why.owner) {
    parts.push(heading("Recent probes"), note(`To see the recent probes, open the status page of the owner, ${why.owner}.`));
  }
  for (const it of why.answers.slice().reverse()) {
    parts.push(heading(`Response when the probe result changed to ${it.to}`), note(formatTime(it.at_ms) + ": " + it.because),
      make("pre", null, (it.tls ? "TLS: " + it.tls + "\n" : "") + (it.head || "(no data received)")));
  }
  if (why.sent) parts.push(heading("Probe request"), make("pre", null, why.sent));
  return parts;
}

function render(shown) {
  const { why } = shown;
  if (shown !== current || !why) return;
  const hasFailed = why instanceof Error;
  const explanation = hasFailed ? [alarm(why)] : [
    make("p", { class: "headline" }, localizeTimes(why.explanation.headline)), make("dl", null, ...why.explanation.facts.flatMap(renderFact))];
  const sections = [explanation, [heading("Outages in the POP"), ...renderOutages(shown)], ...(hasFailed ? [] : [renderTransitions(why), renderProbes(why)])];
  update($("record-body"), sections.map((parts) => make("section", null, ...parts)));
}

async function followExplanation(shown) {
  for (; shown === current; await pause(WHY_REFRESH_MS)) {
    shown.why = await request("/v1/why", { origin: shown.name }).catch(keepUnlessRefused(shown.why));
    render(shown);
  }
}

async function followOutages(shown) {
  for (let requestedAt = 0, previous = null; shown === current; await pause(WHY_REFRESH_MS)) {
    const entry = JSON.stringify([state.entries.get(shown.name), state.avoided.has(shown.name), findOutages(shown.name).map((it) => [it.end_ms, it.detail])]);
    if (entry === previous && Date.now() - requestedAt < OUTAGES_REFRESH_MS) continue;
    [previous, requestedAt] = [entry, Date.now()];
    shown.outages = await request("/v1/outages", { name: escapeGlob(shown.name), limit: OUTAGES_MAX }).catch(keepUnlessRefused(shown.outages));
    render(shown);
  }
}

// Opens the dialog for the origin `name`, or closes it if `name` is null.
export function showDialog(name) {
  if (name === (current?.name ?? null)) return;
  current = name === null ? null : { name };
  if (!current) return $("record").close();
  $("record-head").textContent = name;
  $("record-link").href = "/?" + new URLSearchParams({ origin: name });
  $("record-body").replaceChildren("Loading");
  if (!$("record").open) $("record").showModal();
  followExplanation(current);
  followOutages(current);
}
