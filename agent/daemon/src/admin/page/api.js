// Sends requests to the page's own agent, with the access key.

import { $ } from "./dom.js";

const TIMEOUT_MS = 10000;

// A new tab gets the read-only key from an open one. Storing it would expose it to any later service on this port.
const tabs = new BroadcastChannel("key");
let onSharedKey = () => {};
tabs.onmessage = ({ data }) => {
  if (data === null && sessionStorage.getItem("isShared")) tabs.postMessage(sessionStorage.getItem("key"));
  else if (data !== null) onSharedKey(data);
};

// Only a key from the URL of `watchfire page` is shared, because a typed one may be the admin token.
function storeKey(key, isShared) {
  sessionStorage.setItem("key", key);
  sessionStorage.setItem("isShared", isShared ? "yes" : "");
}

function readKey() {
  const fragment = location.hash.slice(1);
  if (fragment) {
    storeKey(fragment, true);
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

// Shows the key form, and resolves when a key has been entered there or in the URL, or has come from another tab.
export function promptForKey() {
  const form = $("key-form");
  form.hidden = false;
  return new Promise((resolve) => {
    const listeners = new AbortController();
    const accept = () => {
      $("key").value = "";
      form.hidden = true;
      onSharedKey = () => {};
      listeners.abort();
      resolve();
    };
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      const text = $("key").value.trim(), key = text.replace(/^http:[^#]*#/, "");
      storeKey(key, key !== text);
      accept();
    }, { signal: listeners.signal });
    addEventListener("hashchange", accept, { signal: listeners.signal });
    if (readKey()) return;
    onSharedKey = (key) => {
      storeKey(key, true);
      accept();
    };
    tabs.postMessage(null);
  });
}

// Waits for `ms`, and then until the page is visible, so that a hidden page sends no requests.
export async function pause(ms) {
  if (ms) await new Promise((resolve) => setTimeout(resolve, ms));
  while (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}
