// Builds and updates elements. Tenants choose names, so every string becomes text, never markup.

const SVG_TAGS = ["svg", "rect", "line", "title"];
export const MARKS = { unknown: "?", up: "●", down: "✕", draining: "◐" };

export const $ = (id) => document.getElementById(id);

export function make(tag, attributes, ...children) {
  const element = SVG_TAGS.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes || {})) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// Gives `parent` the elements `children`. Unchanged nodes stay, which preserves the focus, the
// selection and the scroll position.
export function update(parent, children) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  const name = focused?.textContent;
  patchChildren(parent, children);
  if (focused?.matches("button") && (!focused.isConnected || focused.textContent !== name)) {
    [...parent.querySelectorAll("button")].find((it) => it.textContent === name)?.focus({ preventScroll: true });
  }
}

function patchChildren(parent, children) {
  children.forEach((child, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old.cloneNode().isEqualNode(child.cloneNode())) patchChildren(old, [...child.childNodes]);
    else old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

export const formatCount = (count, noun) => count + " " + noun + (count === 1 ? "" : "s");
export const badge = (verdict) => make("span", { class: "verdict " + verdict }, (MARKS[verdict] || "") + " " + verdict);
const KINDS = { down: "✕ down", local_down: "✕ local down", forced_down: "✕ forced down", avoided: "! avoided", drained: "◐ drained" };
export const kindBadge = (kind) => make("span", { class: "verdict " + ({ avoided: "unknown", drained: "draining" }[kind] || "down") }, KINDS[kind] || kind);
export const note = (text) => make("p", { class: "note" }, text);
export const originButton = (name) => make("button", { type: "button", class: "name", "data-origin": name }, name);
export const searchButton = (name, query) => make("button", { type: "button", class: "name", "data-search": query }, name);
export const row = (...cells) => make("tr", null, ...cells.map((cell) => make("td", null, ...[cell].flat())));
export const table = (heads, rows) => make("div", { class: "scroll" }, make("table", null,
  make("thead", null, make("tr", null, ...heads.map((it) => make("th", null, it)))), make("tbody", null, ...rows)));
