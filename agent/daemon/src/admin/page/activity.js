// Renders the POP's members, the transitions and the overrides.

import { $, badge, make, originButton, row, searchButton, setText, update } from "./dom.js";
import { state } from "./state.js";
import { age, formatDuration, timestamp } from "./time.js";

function renderState(member) {
  const words = [member.state, member.draining && "draining", member.braked && "braked", !member.prober_healthy && "cannot probe"];
  const [mark, color] = { suspect: ["?", "unknown"], dead: ["✕", "down"], left: ["–", "note"] }[member.state]
    || (!member.prober_healthy || member.braked ? ["!", "down"] : member.draining ? ["◐", "draining"] : ["●", "up"]);
  return make("span", { class: color }, mark + "\u00a0" + words.filter(Boolean).join(", "));
}

function renderMembers({ pop, lateness }) {
  update($("members").tBodies[0], pop.members.map((member) => row(
    searchButton(member.name, "owner:" + member.name), renderState(member), String(state.owned.get(member.name) || 0),
    member.name === pop.node ? "self" : member.answered_ms_ago == null ? "never" : formatDuration(member.answered_ms_ago) + " ago",
    member.clock_off_ms == null ? "" : member.clock_off_ms + " ms")));
  const ms = (us) => (us / 1000).toFixed(1) + " ms";
  setText($("late"), lateness.count ? `Probe scheduling delay: p50 ${ms(lateness.p50_us)}, p99 ${ms(lateness.p99_us)}` : "");
}

function renderOverrides({ given }) {
  $("given-section").hidden = given.length === 0;
  update($("given"), given.map((it) => make("li", null,
    make("span", null, it.op + " ", originButton(it.name), it.why ? ` (${it.why})` : ""), make("span", { class: "note" }, it.who + ", ", age(it.at_ms), " ago"))));
}

function renderTransitions() {
  const items = state.events.map((event) => make("li", null,
    make("span", null, badge(event.to), " ", originButton(event.origin), " ",
      make("span", { class: "note", title: "decided by " + event.owner }, event.reason)), " ", timestamp(event.since_ms)));
  update($("events"), items.length ? items.reverse() : [make("li", { class: "note" }, "No transition has been recorded.")]);
}

export function renderActivity() {
  renderMembers(state.screen);
  renderOverrides(state.screen.pop);
  renderTransitions();
}
