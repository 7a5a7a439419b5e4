// Draws the map, which has one cell for each selected entry, and handles its keys and clicks.

import { $ } from "./dom.js";
import { DEGRADED, DOWN, DRAINING, FORCED, UP, VERDICTS, flagsOf, verdictOf } from "./state.js";
import { formatDuration, now } from "./time.js";

// The height that the size of the cells aims for, in pixels.
const HEIGHT = 240;
const DRAW_DELAY_MS = 50;
const canvas = $("map");
let cells = [], size = 4, columns = 1, cursor = 0, drawTimer = 0;

export function showInMap(entries) {
  // A cursor that was never moved stays on the first cell.
  cursor = cursor > 0 ? Math.max(0, entries.indexOf(cells[cursor])) : 0;
  cells = entries;
  // A large map is slow to draw, so the lists are shown first.
  clearTimeout(drawTimer);
  drawTimer = setTimeout(draw, DRAW_DELAY_MS);
}

// The shape shows the verdict without colour: Up is a dot, Down is a full cell, draining is the
// lower half, and unknown is an outline.
function drawCell(context, entry, x, y, side, background) {
  if (entry.verdict === UP) {
    const dot = Math.round(side / 2), margin = Math.floor((side - dot) / 2);
    context.fillRect(x + margin, y + margin, dot, dot);
    if (entry.flags & DEGRADED) context.fillRect(x, y + side - 1, side, 1);
  } else if (entry.verdict === DRAINING) {
    context.fillRect(x, y + side / 2, side, side / 2);
  } else if (entry.verdict === DOWN) {
    context.fillRect(x, y, side, side);
    if (side <= 8) return;
    context.save();
    context.strokeStyle = background;
    context.lineWidth = 1.5;
    context.stroke(new Path2D(`M${x + 4} ${y + 4}l${side - 8} ${side - 8}m0 ${8 - side}l${8 - side} ${side - 8}`));
    context.restore();
  } else {
    context.strokeRect(x + .5, y + .5, side - 1, side - 1);
  }
}

function draw() {
  const width = Math.max(100, canvas.clientWidth);
  const count = Math.max(1, cells.length);
  size = Math.max(4, Math.min(18, Math.floor(Math.sqrt(width * HEIGHT / count))));
  columns = Math.floor((width - 2) / size);
  const height = Math.ceil(count / columns) * size + 2;
  const scale = devicePixelRatio || 1;
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.height = height + "px";
  const context = canvas.getContext("2d");
  context.scale(scale, scale);
  const style = getComputedStyle(canvas);
  const color = (name) => style.getPropertyValue("--" + name).trim();
  const colors = VERDICTS.map((verdict) => color(verdict === "up" ? "healthy" : verdict));
  const [background, focus] = [color("panel"), color("text")];
  let current = null;
  const use = (next) => {
    if (next !== current) context.fillStyle = context.strokeStyle = current = next;
  };
  cells.forEach((entry, index) => {
    const x = (index % columns) * size + 1, y = Math.floor(index / columns) * size + 1;
    use(colors[entry.verdict]);
    drawCell(context, entry, x, y, size - 1, background);
    if (entry.flags & FORCED && size > 7) {
      use(focus);
      context.fillRect(x, y, 3, 3);
    }
  });
  if (cells.length && document.activeElement === canvas) {
    use(focus);
    context.lineWidth = 2;
    context.strokeRect((cursor % columns) * size, Math.floor(cursor / columns) * size, size + 1, size + 1);
  }
}

function describe(entry) {
  if (!entry) return;
  const duration = entry.since ? " for " + formatDuration(now() - entry.since) : "";
  $("under").textContent = `${entry.name}: ${[verdictOf(entry), ...flagsOf(entry)].join(", ")}${duration}, reason: ${entry.reason}, owner: ${entry.owner || "none"}`;
}

function findIndex(event) {
  const column = Math.floor((event.offsetX - 1) / size);
  return column < 0 || column >= columns ? -1 : Math.floor((event.offsetY - 1) / size) * columns + column;
}

// Calls `onOpen` with the name of an entry that the user chooses.
export function listenToMap(onOpen) {
  canvas.addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns, Home: -cells.length, End: cells.length }[event.key];
    if (step) {
      cursor = Math.max(0, Math.min(cells.length - 1, cursor + step));
      describe(cells[cursor]);
      draw();
    } else if (event.key === "Enter" || event.key === " ") {
      if (cells[cursor]) onOpen(cells[cursor].name);
    } else {
      return;
    }
    event.preventDefault();
  });
  canvas.addEventListener("mousemove", (event) => describe(cells[findIndex(event)]));
  canvas.addEventListener("click", (event) => {
    if (!cells[findIndex(event)]) return;
    cursor = findIndex(event);
    onOpen(cells[cursor].name);
  });
  canvas.addEventListener("focus", draw);
  canvas.addEventListener("blur", draw);
  addEventListener("resize", draw);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
}
