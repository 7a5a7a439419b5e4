// Sends requests to the page's own agent, with the access key.

import { $ } from "./dom.js";

const TIMEOUT_MS = 10000;

function readKey() {
  const fragment = location.hash.slice(1);
  if (fragment) {
    sessionStorage.setItem("key", fragment);
    // The key must not remain in the address bar, from which links are copied.
    history.replaceState(null, "", location.pathname + location.search);
  }
  return sessionStorage.getItem("key");
}

// Returns the JSON response. If the agent rejects the request, the error has a `status`.
export async function request(path, query) {
  const key = readKey();
  const response = await fetch(path + "?" + new URLSearchParams(query), {
    headers: key ? { Authorization: "Bearer " + key } : {},
    cache: "no-store", credentials: "omit", signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const body = await response.json();
  if (!response.ok) throw Object.assign(new Error(body.error || String(response.status)), { status: response.status });
  return body;
}

// Shows the key form, and resolves when a key has been entered there or in the URL.
export function promptForKey() {
  const form = $("key-form");
  form.hidden = false;
  return new Promise((resolve) => {
    const listeners = new AbortController();
    const accept = (event) => {
      event.preventDefault();
      if (event.type === "submit") sessionStorage.setItem("key", $("key").value.trim());
      $("key").value = "";
      form.hidden = true;
      listeners.abort();
      resolve();
    };
    form.addEventListener("submit", accept, { signal: listeners.signal });
    addEventListener("hashchange", accept, { signal: listeners.signal });
  });
}

// Waits for `ms`, and then until the page is visible, so that a hidden page sends no requests.
export async function pause(ms) {
  if (ms) await new Promise((resolve) => setTimeout(resolve, ms));
  while (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}
