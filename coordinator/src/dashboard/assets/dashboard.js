// Keeps each region of a page current, and marks its data as stale when that fails.
//
// A region names its API resource in `data-source`, and the form with its query in `data-filter`.

import { openAction, setUpActions } from "./actions.js";
import { drawCharts } from "./charts.js";
import { RequestError, adoptTokenFromUrl, hasToken, request, setToken } from "./client.js";
import { element, formatTime, update } from "./dom.js";

const REFRESH_MS = 2_000;
const STALE_MS = 6_000;
const TYPING_MS = 150;

const loginForm = element("#login", HTMLFormElement);

class Region {
  /** @type {number | undefined} */
  loadedAt;
  /** @type {RequestError | undefined} */
  failure;
  /** The number of the newest request. Responses to older ones are ignored. */
  #request = 0;
  #timer = 0;

  /** @param {HTMLElement} root */
  constructor(root) {
    this.root = root;
    this.filter = document.forms.namedItem(root.dataset.filter ?? "");
    this.filter?.addEventListener("submit", (event) => event.preventDefault());
    this.filter?.addEventListener("input", () => {
      // A new search starts on its first page.
      this.#setFields("offset=0&before=0");
      this.refreshAfter(TYPING_MS);
    });
    root.addEventListener("click", ({ target }) => {
      if (target instanceof HTMLButtonElement) this.#press(target);
    });
    this.#setFields(location.search);
  }

  /** @param {number} ms */
  refreshAfter(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#refresh(), ms);
  }

  isStale() {
    return this.loadedAt !== undefined && (!!this.failure || Date.now() - this.loadedAt > STALE_MS);
  }

  /** @param {string} query The new values of some fields of the filter. */
  #setFields(query) {
    const values = new URLSearchParams(query);
    for (const input of this.filter?.querySelectorAll("input") ?? []) {
      const value = values.get(input.name);
      if (value !== null) input.value = value;
    }
  }

  /** @param {HTMLButtonElement} button */
  #press(button) {
    const { url, set } = button.dataset;
    if (url) openAction(button);
    if (set) {
      this.#setFields(set);
      this.refreshAfter(0);
    }
  }

  async #refresh() {
    if (document.hidden || !loginForm.hidden) return;
    const [number, started] = [++this.#request, Date.now()];
    const isChart = "charts" in this.root.dataset;
    const query = new URLSearchParams();
    if (this.filter) new FormData(this.filter).forEach((value, name) => query.set(name, `${value}`));
    const url = `${this.root.dataset.source}?${query}`;
    const result = await request(url, isChart ? "application/json" : "text/html").catch((e) => e);
    if (number !== this.#request) return;
    // A slow coordinator is asked less often.
    this.refreshAfter(Math.max(REFRESH_MS, Math.min(2 * (Date.now() - started), STALE_MS / 2)));
    if (result instanceof RequestError) {
      this.failure = result;
    } else {
      if (isChart) drawCharts(JSON.parse(result).points);
      else update(this.root, result);
      [this.failure, this.loadedAt] = [undefined, Date.now()];
    }
    showFreshness();
  }
}

function showFreshness() {
  const failure = regions.find((region) => region.failure)?.failure;
  const stale = regions.filter((region) => region.isStale());
  for (const region of regions) region.root.classList.toggle("stale", stale.includes(region));
  const needsToken = failure?.status === 401;
  if (needsToken && loginForm.hidden) showLogin(true);

  const since = Math.min(...stale.map((region) => region.loadedAt ?? Infinity));
  const age = stale.length > 0 ? `The data below is stale. It is from ${formatTime(since)}.\n` : "";
  const message = needsToken ? (hasToken() ? failure.message : "") : age + (failure?.message ?? "");
  const problem = element("#problem", HTMLElement);
  if (problem.textContent !== message) problem.textContent = message;
  problem.hidden = !message;

  const isLoaded = regions.every((region) => region.loadedAt !== undefined);
  const freshness = element("#freshness", HTMLElement);
  const [tone, text] =
    needsToken ? ["idle", "logged out"]
    : stale.length > 0 ? ["bad", `stale for ${Math.round((Date.now() - since) / 1000)} s`]
    : failure ? ["bad", "no data"]
    : isLoaded ? ["good", "live"]
    : ["idle", "loading"];
  freshness.className = `badge ${tone}`;
  freshness.textContent = text;
}

/** @param {boolean} isShown */
function showLogin(isShown) {
  loginForm.hidden = !isShown;
  element("#content", HTMLElement).hidden = isShown;
  if (isShown) element("#login input", HTMLInputElement).focus();
}

function refreshAll() {
  for (const region of regions) region.refreshAfter(0);
}

function restart() {
  for (const region of regions) region.failure = undefined;
  showLogin(false);
  refreshAll();
}

adoptTokenFromUrl();
const regions = [...document.querySelectorAll("div[data-source]")]
  .filter((root) => root instanceof HTMLElement)
  .map((root) => new Region(root));
loginForm.addEventListener("submit", (event) => {
  event.preventDefault();
  setToken(element("#login input", HTMLInputElement).value);
  loginForm.reset();
  restart();
});
addEventListener("hashchange", () => {
  adoptTokenFromUrl();
  restart();
});
document.addEventListener("visibilitychange", refreshAll);
setUpActions(refreshAll);
setInterval(showFreshness, 1_000);
refreshAll();
