// Uses the dashboard in Chromium, with the keyboard only, while browser.rs runs a throttled CDC job.
// With STERNA_TEST_SCREENSHOTS=DIR, it also saves a picture of every page.

const assert = require("node:assert/strict");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const settings = JSON.parse(process.argv[2]);
const DEADLINE_MS = 240_000;
const TAB_PRESSES_MAX = 80;
const VIEWS = [
  { width: 1280, colorScheme: "light" },
  { width: 1280, colorScheme: "dark" },
  { width: 360, colorScheme: "light" },
  { width: 360, colorScheme: "dark" },
];

let page;
/** Console errors, uncaught exceptions, alerts and requests to other addresses. */
const problems = [];
/** Whether a step provokes HTTP errors, which Chromium logs to the console. */
let expectsFailedRequests = false;

const see = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
const tile = (name, text) => see(`.tile:has(dt:text-is("${name}"))`, text);

async function withFailedRequests(step) {
  expectsFailedRequests = true;
  await step();
  expectsFailedRequests = false;
}

async function tabTo(role, name) {
  const control = page.getByRole(role, { name, exact: true }).last();
  await control.waitFor();
  for (let presses = 0; presses < TAB_PRESSES_MAX; presses++) {
    if (await control.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`the keyboard does not reach the ${role} ${name}`);
}

async function press(role, name) {
  await tabTo(role, name);
  await page.keyboard.press("Enter");
}

async function follow(link, title) {
  await press("link", link);
  await page.waitForFunction((text) => document.title.startsWith(text), title);
  await see("#freshness", "live");
}

async function replaceText(role, name, text) {
  await tabTo(role, name);
  await page.keyboard.press("Control+A");
  await page.keyboard.press("Delete");
  await page.keyboard.type(text);
}

/** Opens the dialog of a button, checks its command, and confirms it. */
async function act(button, command, answer) {
  await press("button", button);
  assert.match(await page.locator("#action-command").textContent(), command);
  if (answer) {
    await press("button", button);
    assert.ok(await page.locator("#action").isVisible(), "an unconfirmed switch was sent");
    await replaceText("textbox", "Type yes to continue", answer);
  }
  await press("button", button);
  await page.locator("#action").waitFor({ state: "hidden" });
}

/** Checks accessibility and layout in every view. */
async function audit(name) {
  await page.evaluate(axe.source);
  for (const { width, colorScheme } of VIEWS) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= innerWidth);
    const { violations } = await page.evaluate("axe.run()");
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    assert.deepEqual(found, [], `${name} at ${width} px, ${colorScheme}`);
    const folder = process.env.STERNA_TEST_SCREENSHOTS;
    const path = `${folder}/${name}-${width}-${colorScheme}.png`;
    if (folder) await page.screenshot({ path, fullPage: true, caret: "initial" });
  }
}

async function logIn() {
  await withFailedRequests(async () => {
    await page.goto(settings.url);
    await see("#login:visible", "Log in");
    await audit("login");
    await page.keyboard.type(settings.readToken);
    await page.keyboard.press("Enter");
    await see("#freshness", "live");
  });
  for (const direction of ["descending", "ascending"]) {
    await press("button", "Lag");
    await see(`th[aria-sort=${direction}]`, "Lag");
  }
  await audit("jobs");
  await follow("shop", "shop");
  await tile("Time left", "The copy ends by about");
  assert.ok(await page.getByRole("button", { name: "Pause" }).isDisabled());
  await page.goto(`${settings.url}/jobs/shop#token=${settings.operateToken}`);
  await page.waitForURL(`${settings.url}/jobs/shop`);
  await see("button:enabled", "Pause");
}

async function watchTheCopy() {
  await see(".verdict .badge", "healthy");
  await tile("Limited by", "rate limit");
  await see(".legend li", "holds");
  await page.locator("#throughput canvas").waitFor();
  await see("th.name", settings.markupName);
  await see("thead th", "Progress");
  await audit("job");
  await replaceText("searchbox", "Search", "CUSTOM");
  await page.waitForFunction(() => document.querySelectorAll("th.name").length === 1);
  await see("th.name", "customers");

  await act("Pause", /^sterna -C \S+ pause -j shop$/);
  await see(".verdict .badge", "paused");
  await act("Resume", / resume -j shop$/);
  await see(".verdict .badge", "healthy");
  await press("button", "Throttle");
  await withFailedRequests(async () => {
    await replaceText("textbox", "Rows per second", "very fast");
    await see("#action-command", "set -j shop throttle.max_rate.rows='very fast'");
    await page.keyboard.press("Enter");
    await see("#action-error", "throttle.max_rate.rows");
    await audit("dialog");
  });
  await replaceText("textbox", "Rows per second", "");
  await page.keyboard.press("Enter");
  await see(".verdict", "in sync");
  await page.locator("#lag canvas").waitFor();
}

async function loseTheConnectionAndTheLeader() {
  await withFailedRequests(async () => {
    await page.context().setOffline(true);
    await see("#freshness", "stale");
    await see("#problem", "does not answer");
    await audit("stale");
    process.kill(settings.killPid, "SIGKILL");
    await page.context().setOffline(false);
    await see("#freshness", "live");
    await see(".verdict", "in sync");
  });
  assert.equal(await page.locator(".stale, #problem:visible").count(), 0);
  await follow("Cluster", "Cluster");
  await see(".badge", "unreachable");
  await act("Drain", / node drain w\d$/);
  await see(".badge", "draining");
  await audit("cluster");
  await act("Undrain", / node undrain w\d$/);
}

async function cutOverAndReverse() {
  await follow("Jobs", "Jobs");
  await follow("shop", "shop");
  await act("Verify", / verify -j shop$/);
  await tile("Last verification", "ended at");
  await follow("Plan", "Plan");
  await see("th.name", settings.markupName);
  await audit("plan");
  await follow("Cutover", "Cutover");
  await see(".sides .busy", "Source");
  await act("Run checks", / cutover -j shop --dry-run$/);
  await see("p", "As of");
  await act("Cut over", / cutover -j shop$/, "yes");
  await see(".sides .busy", "Target");
  await see("h2", "to the target: done");
  await see("tr", "writes blocked");
  await audit("cutover");
  await see(".checks li:has(.good)", "replication lag is");
  await act("Reverse", / reverse -j shop$/, "yes");
  await see("h2", "to the source: done");
  await see(".sides .busy", "Source");
  await follow("Events", "Events");
  assert.equal(await page.getByRole("searchbox").inputValue(), "shop");
  await see("td", "authority changed");
  await audit("events");
  await follow("Jobs", "Jobs");
  await see("tr", "a failback is possible");
  assert.equal(await page.getByText("run the checks").count(), 0);
}

async function main() {
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"];
  const browser = await chromium.launch({ executablePath: settings.chromium, args });
  page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(DEADLINE_MS);
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("dialog", (dialog) => problems.push(`dialog: ${dialog.message()}`));
  page.on("request", (request) => {
    if (!request.url().startsWith(settings.url)) problems.push(`request: ${request.url()}`);
  });
  page.on("console", (message) => {
    const isExpected = expectsFailedRequests && message.text().startsWith("Failed to load resource");
    if (message.type() === "error" && !isExpected) problems.push(message.text());
  });
  try {
    for (const step of [logIn, watchTheCopy, loseTheConnectionAndTheLeader, cutOverAndReverse]) {
      await step();
      assert.deepEqual(problems, [], step.name);
    }
  } catch (error) {
    console.error(error, problems, await page.locator("body").innerText());
    process.exitCode = 1;
  }
  await browser.close();
}

main();
