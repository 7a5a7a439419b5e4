// Formats times in the browser's time zone, and durations on the agent's clock.

import { make, setText } from "./dom.js";

const ZONE = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });
let agentOffsetMs = 0, lastResponseMs = null, isStopped = false;

export function setAgentTime(ms) {
  [agentOffsetMs, lastResponseMs, isStopped] = [ms - Date.now(), ms, false];
}

// Keeps the time at that of the last response, because nothing shows that a state has lasted since.
export function stopTime() {
  isStopped = lastResponseMs !== null;
}

export const now = () => isStopped ? lastResponseMs : Date.now() + agentOffsetMs;

export function formatDuration(ms) {
  const s = Math.max(0, Math.floor(ms / 1000));
  if (s < 60) return s + " s";
  if (s < 3600) return Math.floor(s / 60) + " min " + (s % 60) + " s";
  if (s < 86400) return Math.floor(s / 3600) + " h " + Math.floor((s % 3600) / 60) + " min";
  return Math.floor(s / 86400) + " d " + Math.floor((s % 86400) / 3600) + " h";
}

export const formatPreciseDuration = (ms) => ms < 1000 ? ms + " ms" : ms < 10000 ? (ms / 1000).toFixed(1) + " s" : formatDuration(ms);

const pad = (number) => String(number).padStart(2, "0");
const formatDate = (date) => [date.getFullYear(), date.getMonth() + 1, date.getDate()].map(pad).join("-");

// Returns the local time with its zone, and with its date unless that is today's.
export function formatTime(ms) {
  const date = new Date(ms);
  const day = formatDate(date) === formatDate(new Date(now())) ? "" : formatDate(date) + " ";
  const zone = ZONE.formatToParts(date).find((part) => part.type === "timeZoneName").value;
  return day + [date.getHours(), date.getMinutes(), date.getSeconds()].map(pad).join(":") + " " + zone;
}

// Converts the expiry times in one of the agent's sentences, which are in UTC.
export const localizeTimes = (text) => text.replace(/\b(until|expires|expired) (\d{4}-\d\d-\d\dT[\d:.]+Z)/g,
  (all, word, time) => Number.isNaN(Date.parse(time)) ? all : word + " " + formatTime(Date.parse(time)));

export function timestamp(ms) {
  const utc = new Date(ms).toISOString();
  return make("time", { datetime: utc, title: utc }, formatTime(ms));
}

// Returns an element with the time since `ms`, which `advanceAges` keeps current.
export const age = (ms) => make("span", { class: "age", "data-since": ms, title: "since " + formatTime(ms) }, formatDuration(now() - ms));

export function advanceAges() {
  for (const element of document.querySelectorAll("[data-since]")) setText(element, formatDuration(now() - element.dataset.since));
}
