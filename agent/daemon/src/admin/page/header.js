// Renders the header, the counts of verdicts and the banners.

import { $, MARKS, formatCount, make, setText, update } from "./dom.js";
import { VERDICTS, state } from "./state.js";
import { formatDuration, localizeTimes } from "./time.js";

// Further banners are folded, so that the failing origins stay on the first screen.
const BANNERS_SHOWN = 3;
// These problems do not mean that anything has failed.
const NOTICES = ["AVOIDED", "DRAINING", "FROZEN", "OUTDATED", "PATH", "STAGED"];

export function showConnection(text, isLost) {
  setText($("link"), text);
  setText($("record-lost"), isLost ? text : "");
  document.body.classList.toggle("lost", isLost);
}

function findProblems({ fresh, pop }) {
  // The list of origins shows these two kinds.
  const problems = pop.local.overview.problems.filter((problem) => !["DOWN", "UNKNOWN"].includes(problem.label));
  if (!fresh) problems.unshift({ label: "STALE", text: "the agent has stopped updating the table, so the verdicts may be out of date" });
  if (pop.draining) problems.push({ label: "DRAINING", text: "this agent hands over its checks to other members and accepts no new checks" });
  return problems;
}

const renderBanner = ({ label, text }) => make("p", { class: NOTICES.includes(label) ? "alarm notice" : "alarm" },
  make("strong", null, label + ":"), " " + localizeTimes(text));

function renderBanners(problems) {
  const firstOfKind = problems.filter((problem) => problem === problems.find((it) => it.label === problem.label));
  const shown = problems.length > BANNERS_SHOWN ? firstOfKind.slice(0, BANNERS_SHOWN) : problems;
  const folded = problems.filter((problem) => !shown.includes(problem));
  update($("alarms"), shown.map(renderBanner));
  update($("folded-alarms"), folded.map(renderBanner));
  $("folded").hidden = folded.length === 0;
  setText($("folded-head"), "More problems: " + [...new Set(folded.map((it) => it.label))].join(", "));
}

function describeMembers(members) {
  const gone = members.filter((it) => it.gone_ms_ago != null).length;
  return formatCount(members.length - gone, "member") + (gone ? ` (and ${gone} gone)` : "");
}

export function renderHeader() {
  const { screen, counts } = state;
  const { pop } = screen;
  setText($("node"), pop.node);
  document.title = pop.node + " - Watchfire";
  const total = counts.reduce((sum, count) => sum + count);
  setText($("about"), [
    (screen.left_out ? total + " of " : "") + formatCount(total + screen.left_out, "origin"), formatCount(pop.checks, "check"),
    describeMembers(pop.members), "uptime " + formatDuration(pop.uptime_s * 1000), "version " + pop.version,
  ].join(" · "));
  VERDICTS.forEach((verdict, code) => {
    setText($("show-" + verdict), `${MARKS[verdict]} ${counts[code]} ${verdict}`);
    $("show-" + verdict).classList.toggle("none", counts[code] === 0);
  });
  renderBanners(findProblems(screen));
  setText($("proxies"), pop.local.overview.proxies.join("\n"));
}
