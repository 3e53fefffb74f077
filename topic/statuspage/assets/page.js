// The server renders the page. This script only replaces the parts that changed.
"use strict";

const refreshMillis = 2000;
const timeoutMillis = 10000;
const search = document.querySelector("[name=q]");
let latest = 0; // number of the newest request

// A relative URL would inherit credentials from the address bar, which fetch rejects.
const pageURL = () => location.origin + location.pathname + location.search;

async function fetchPage() {
  const response = await fetch(pageURL(), { signal: AbortSignal.timeout(timeoutMillis) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  return response.ok && page.getElementById("health") ? page : null;
}

// replace keeps the keyboard focus and scroll position.
function replace(part, fresh) {
  if (!fresh || part.isEqualNode(fresh)) return;
  const focused = [...part.querySelectorAll("a")].indexOf(document.activeElement);
  const { scrollLeft } = part;
  part.replaceWith(fresh);
  fresh.scrollLeft = scrollLeft;
  fresh.querySelectorAll("a")[focused]?.focus({ preventScroll: true });
}

async function refresh() {
  const request = ++latest;
  const page = await fetchPage().catch(() => null);
  if (request !== latest) return;
  document.getElementById("stale").hidden = page !== null;
  document.title = page?.title ?? "Not responding · Stele";
  for (const part of document.querySelectorAll("[data-live]")) {
    replace(part, page?.getElementById(part.id));
  }
}

async function poll() {
  if (document.getElementById("live").checked && !document.hidden) await refresh();
  setTimeout(poll, refreshMillis);
}

search.addEventListener("input", () => {
  history.replaceState(null, "", "?" + new URLSearchParams({ q: search.value }));
  refresh();
});
setTimeout(poll, refreshMillis);
