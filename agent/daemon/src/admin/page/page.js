// Starts the status page: polls the agent, and keeps the view and its URL in step.

import { renderActivity } from "./activity.js";
import { pause, promptForKey, request } from "./api.js";
import { showDialog } from "./dialog.js";
import { $ } from "./dom.js";
import { renderHeader, showConnection } from "./header.js";
import { followHistory, prefetchHistory, recent } from "./history.js";
import { renderLists, resetRows, showMoreRows } from "./lists.js";
import { listenToMap, showInMap } from "./map.js";
import { select } from "./search.js";
import { VERDICTS, applyScreen, state } from "./state.js";
import { advanceAges, formatTime, setAgentTime, stopTime } from "./time.js";
import { drawLegend } from "./timeline.js";

const RETRY_MIN_MS = 1000, RETRY_MAX_MS = 5000;
let selection = null, onlyVerdict = null;

function reselect() {
  selection = select($("search").value, onlyVerdict, $("order").value);
  renderLists(selection);
  showInMap(selection.entries);
}

// Stores `value` in the URL's parameter `name`. With "pushState", the Back button undoes the change.
function writeUrl(name, value, method) {
  const url = new URL(location);
  if (value) url.searchParams.set(name, value);
  else url.searchParams.delete(name);
  if (url.href !== location.href) history[method](null, "", url);
}

function applyUrl() {
  const parameters = new URLSearchParams(location.search);
  $("search").value = parameters.get("q") || "";
  reselect();
  showDialog(parameters.get("origin") || null);
}

function search(query, method) {
  resetRows();
  reselect();
  writeUrl("q", query, method);
}

function openOrigin(name) {
  showDialog(name);
  writeUrl("origin", name, "pushState");
}

function listen() {
  $("search").addEventListener("input", () => search($("search").value, "replaceState"));
  $("order").addEventListener("change", reselect);
  $("record").addEventListener("close", () => {
    if ($("record").open) return;
    showDialog(null);
    writeUrl("origin", null, "replaceState");
  });
  VERDICTS.forEach((verdict, code) => $("show-" + verdict).addEventListener("click", () => {
    onlyVerdict = onlyVerdict === code ? null : code;
    VERDICTS.forEach((other, index) => $("show-" + other).setAttribute("aria-pressed", String(index === onlyVerdict)));
    resetRows();
    if (onlyVerdict !== null) showMoreRows("list");
    reselect();
  }));
  addEventListener("click", ({ target }) => {
    const { origin, search: query, more } = target.dataset;
    if (origin) openOrigin(origin);
    if (query) {
      $("search").value = query;
      search(query, "pushState");
      $("search").scrollIntoView({ block: "nearest" });
    }
    if (more) {
      showMoreRows(more);
      renderLists(selection);
    }
  });
  addEventListener("keydown", (event) => {
    if (event.key !== "/" || $("record").open || event.target.matches("input, select") || event.ctrlKey || event.metaKey || event.altKey) return;
    $("search").focus();
    event.preventDefault();
  });
  addEventListener("popstate", applyUrl);
  listenToMap(openOrigin);
}

function start() {
  $("main").hidden = false;
  $("legend").append(...drawLegend());
  listen();
  applyUrl();
  followHistory(() => { reselect(); renderActivity(); }, () => renderLists(selection));
  setInterval(() => document.hidden || advanceAges(), 1000);
}

function showScreen(screen) {
  setAgentTime(screen.now_ms);
  const hasChanged = applyScreen(screen);
  recent.isOutdated ||= hasChanged;
  renderHeader();
  renderActivity();
  if (!selection) start();
  else if (hasChanged) reselect();
  else renderLists(selection);
  document.body.dataset.version = screen.version;
}

async function followScreen() {
  const loadedAt = Date.now();
  for (let retryMs = RETRY_MIN_MS; ;) {
    const { life, version, last, now_ms: lastResponseAt = loadedAt } = state.screen || {};
    let screen;
    try {
      screen = await request("/v1/screen", life ? { life, version, last, follow: true } : {});
    } catch (error) {
      stopTime();
      advanceAges();
      const needsKey = error.status === 401 || error.status === 403;
      showConnection(error.status === 401 ? "The access key is missing or invalid" : needsKey ? error.message : `No response from the agent since ${formatTime(lastResponseAt)}; retrying`, true);
      await (needsKey ? promptForKey() : pause(retryMs));
      retryMs = Math.min(retryMs * 2, RETRY_MAX_MS);
      continue;
    }
    retryMs = RETRY_MIN_MS;
    try {
      showScreen(screen);
    } catch (error) {
      showConnection(`Failed to show the agent's response: ${error.message}; reload the page`, true);
      throw error;
    }
    showConnection(screen.again_ms ? "Updating every 5 s because too many viewers are connected" : "Live", false);
    await pause(screen.again_ms);
  }
}

await pause(0);
followScreen();
prefetchHistory();
