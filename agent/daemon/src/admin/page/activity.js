// Renders the POP's members and outages, the transitions and the overrides.

import { $, badge, kindBadge, make, originButton, row, searchButton, setText, update } from "./dom.js";
import { isExceptional, recent } from "./history.js";
import { state } from "./state.js";
import { age, formatDuration, formatPreciseDuration, formatTime, timestamp } from "./time.js";

const OUTAGES_SHOWN = 50, TRANSITIONS_SHOWN = 200;

function renderState(member) {
  const words = [member.state, member.draining && "draining", member.braked && "braked", !member.prober_healthy && "cannot probe"];
  const [mark, color] = { suspect: ["?", "unknown"], dead: ["✕", "down"], left: ["–", "note"] }[member.state]
    || (!member.prober_healthy || member.braked ? ["!", "down"] : member.draining ? ["◐", "draining"] : ["●", "up"]);
  return make("span", { class: color }, mark + "\u00a0" + words.filter(Boolean).join(", "));
}

const describeLastSeen = (ms) => ms == null ? "never" : formatDuration(ms) + " ago";
const noteOmitted = (count, command) => count > 0 ? [make("li", { class: "note" }, `${count} more are not shown; ${command} lists them.`)] : [];

function renderMembers({ pop, lateness }) {
  update($("members").tBodies[0], pop.members.map((member) => row(
    searchButton(member.name, "owner:" + member.name), renderState(member), String(state.owned.get(member.name) || 0),
    member.name === pop.node ? "self" : describeLastSeen(member.answered_ms_ago ?? member.gone_ms_ago),
    member.clock_off_ms == null ? "" : member.clock_off_ms + " ms")));
  const ms = (us) => (us / 1000).toFixed(1) + " ms";
  setText($("late"), lateness.count ? `Probe scheduling delay: p50 ${ms(lateness.p50_us)}, p99 ${ms(lateness.p99_us)}` : "");
}

function renderOverrides({ given, overrides }) {
  $("given-section").hidden = given.length === 0;
  const total = ["up", "down", "drain"].reduce((sum, op) => sum + (overrides.in_force[op] || 0), 0);
  const render = (it) => make("li", null, make("span", null, it.op + " ", originButton(it.name), it.why ? ` (${it.why})` : ""),
    make("span", { class: "note" }, it.who + ", ", age(it.at_ms), " ago, " + (it.until_ms == null ? "no expiry" : "until " + formatTime(it.until_ms))));
  update($("given"), [...noteOmitted(total - given.length, "watchfire origin list"), ...given.map(render)]);
}

function renderOutages({ outages, outages_omitted: omitted, unanswered }) {
  const sorted = outages.toSorted((a, b) => (b.end_ms == null) - (a.end_ms == null) || b.start_ms - a.start_ms).slice(0, OUTAGES_SHOWN);
  const render = (it) => make("li", null,
    make("span", null, kindBadge(it.kind), " ", originButton(it.origin), " ",
      make("span", { class: "note" }, (it.all_servers ? "" : `on ${it.servers.join(", ")}: `) + (it.detail || it.cause))), " ",
    make("span", { class: "note" }, timestamp(it.start_ms), ", ", ...(it.end_ms == null ? [age(it.start_ms), ", ongoing"] : [formatPreciseDuration(it.duration_ms)])));
  $("outages-section").hidden = outages.length === 0;
  update($("outages"), [...sorted.map(render), ...noteOmitted(outages.length + omitted - sorted.length, "watchfire outages"),
    ...(unanswered.length ? [make("li", { class: "note" }, "No answer from " + unanswered.map((it) => it.name).join(", ") + ".")] : [])]);
}

// Returns the shared transitions, and the changes of a table that only the outages have.
function listTransitions(outages) {
  const items = state.events.map((it) => [it.since_ms, () => badge(it.to), it.origin, it.reason, "decided by " + it.owner]);
  const known = new Set(state.events.filter((it) => it.to === "down").map((it) => it.origin));
  for (const it of outages.filter((outage) => isExceptional(outage) || (outage.kind === "down" && !known.has(outage.origin)))) {
    const where = it.all_servers ? "" : " on " + it.servers.join(", ");
    items.push([it.start_ms, () => kindBadge(it.kind), it.origin, it.cause + where, it.operator || ""]);
    if (it.end_ms != null && !it.end_unrecorded) items.push([it.end_ms, () => "ended", it.origin, it.kind.replace("_", " ") + where, ""]);
  }
  return items.sort((a, b) => a[0] - b[0]).slice(-TRANSITIONS_SHOWN);
}

function renderTransitions(outages) {
  const items = listTransitions(outages).map(([ms, renderMark, origin, reason, title]) => make("li", null,
    make("span", null, renderMark(), " ", originButton(origin), " ", make("span", { class: "note", title }, reason)), " ", timestamp(ms)));
  update($("events"), items.length ? items.reverse() : [make("li", { class: "note" }, "No transition has been recorded.")]);
}

export function renderActivity() {
  renderMembers(state.screen);
  renderOverrides(state.screen.pop);
  if (recent.history) renderOutages(recent.history.report);
  renderTransitions(recent.history?.report.outages || []);
}
