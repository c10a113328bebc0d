// The dialog that confirms a change, shows its equivalent command and sends it.

import { request } from "./client.js";
import { element } from "./dom.js";

const OUTCOME_MS = 6_000;

const dialog = element("#action", HTMLDialogElement);
const form = element("#action form", HTMLFormElement);
const run = element("#action [name=run]", HTMLButtonElement);
const limits = element("#action [name=limits]", HTMLFieldSetElement);
const confirmation = element("#action [name=confirmation]", HTMLFieldSetElement);
const error = element("#action-error", HTMLElement);
const outcome = element("#outcome", HTMLElement);

/** The change that the dialog shows. It is a copy, because the page behind the dialog changes. */
let change = { url: "", command: "", body: /** @type {Record<string, string>} */ ({}) };
let outcomeTimer = 0;

/** @param {HTMLElement} button */
export function openAction(button) {
  const { url = "", command = "", body = "{}", effect = "" } = button.dataset;
  change = { url, command, body: JSON.parse(body) };
  element("#action-title", HTMLElement).textContent = run.textContent = button.textContent;
  element("#action-effect", HTMLElement).textContent = effect;
  limits.hidden = limits.disabled = !("rows" in change.body);
  confirmation.hidden = confirmation.disabled = !("confirm" in change.body);
  for (const input of form.querySelectorAll("input")) input.value = change.body[input.name] ?? "";
  error.textContent = "";
  showCommand();
  dialog.showModal();
}

function showCommand() {
  const inputs = limits.disabled ? [] : [...limits.querySelectorAll("input")];
  const settings = inputs.map(({ name, value }) => {
    const key = `throttle.max_rate.${name}`;
    return value.trim() ? `${key}=${shellWord(value.trim())}` : `--unset ${key}`;
  });
  element("#action-command", HTMLElement).textContent = [change.command, ...settings].join(" ");
}

/**
 * @param {string} word
 * @returns {string}
 */
function shellWord(word) {
  return /^[\w./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** @param {() => void} onChange Called after each successful change. */
export function setUpActions(onChange) {
  form.addEventListener("input", showCommand);
  element("#action [name=close]", HTMLElement).addEventListener("click", () => dialog.close());
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (run.ariaDisabled) return;
    run.ariaDisabled = "true";
    try {
      const body = { ...change.body, ...Object.fromEntries(new FormData(form)) };
      const reply = JSON.parse(await request(change.url, "application/json", body));
      dialog.close();
      outcome.textContent = `Accepted: ${reply.command}`;
      clearTimeout(outcomeTimer);
      outcomeTimer = setTimeout(() => (outcome.textContent = ""), OUTCOME_MS);
      onChange();
    } catch (failure) {
      error.textContent = failure instanceof Error ? failure.message : String(failure);
    } finally {
      run.ariaDisabled = null;
    }
  });
}
