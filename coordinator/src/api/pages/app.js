// Shows the page for the current address, keeps it up to date, and asks for a token if necessary.

import { forgetCaller, loadCaller } from "./caller.js";
import { comparePage } from "./compare.js";
import { datasetPage, datasetsPage } from "./datasets.js";
import { act, h, patch } from "./dom.js";
import { experimentPage, experimentsPage } from "./experiment.js";
import { modelPage, modelsPage } from "./models.js";
import { overviewPage, sweepsPage } from "./overview.js";
import { button, card, code, form, heading, problem } from "./parts.js";
import { queuePage } from "./queue.js";
import { LoggedOut, Missing, send, storeToken, storedToken } from "./requests.js";
import { runPage } from "./run.js";
import { clearSidebar, loadSidebar, sidebar } from "./sidebar.js";
import { sweepPage } from "./sweep.js";
import { trialPage } from "./trial.js";

/**
 * Each function returns a page:
 * - `load()` reads its data, and `loadMore()`, if it has one, what may be shown a moment later.
 * - `title()` and `view()` describe it, from that data and the choices in the address.
 * - `isLive()`, if it has one, says whether the data changes often.
 * - `state()`, if it has one, is a state that the side bar may show, too.
 */
const PAGES = [
  [/^\/$/, overviewPage],
  [/^\/queue$/, queuePage],
  [/^\/sweeps$/, sweepsPage],
  [/^\/sweeps\/([^/]+)$/, sweepPage],
  [/^\/trials\/([^/]+)\/([^/]+)$/, trialPage],
  [/^\/compare$/, comparePage],
  [/^\/datasets$/, datasetsPage],
  [/^\/datasets\/([^/]+)$/, datasetPage],
  [/^\/experiments$/, experimentsPage],
  [/^\/experiments\/([^/]+)$/, experimentPage],
  [/^\/runs\/([^/]+)$/, runPage],
  [/^\/models$/, modelsPage],
  [/^\/models\/([^/]+)$/, modelPage],
];
const [LIVE_MS, IDLE_MS, SIDEBAR_MS] = [3000, 30_000, 15_000];
/** A page that is slow to read waits this many times as long as it took, so that it does not keep the coordinator busy. */
const PAUSE_FACTOR = 5;

let page, loadError, actionError, timer, shownState;
let [isLoaded, isLoading, isOutdated, sidebarTime] = [false, false, false, 0];

async function login(token) {
  if (/[^!-~]/.test(token)) throw new Error("A token has no spaces or special characters. Copy it again.");
  await send("/v1/caller", { token });
  storeToken(token);
  forgetCaller();
}

function loginView() {
  const submit = ({ elements }) => act(() => login(elements.token.value.trim()));
  const field = h("input", { id: "token", type: "password", autocomplete: "current-password", required: true, autofocus: true });
  return h(
    "div",
    { class: "login" },
    card("Log in", [
      problem(storedToken() && !actionError && `You are logged out: ${loadError.message}`),
      h("p", {}, "The command ", code("bonfire open"), " opens this page logged in. Or enter a token:"),
      form([h("label", { for: "token" }, "Token"), field], "Log in", submit),
    ]),
  );
}

function content() {
  if (loadError instanceof LoggedOut) return loginView();
  if (isLoaded) return page.view();
  if (!loadError) return h("p", { class: "quiet" }, "Loading…");
  return [heading(loadError instanceof Missing ? "Not found" : "That did not work"), problem(loadError.message)];
}

function notices() {
  const isStale = isLoaded && loadError && !(loadError instanceof LoggedOut);
  const dismiss = () => {
    actionError = null;
    draw();
  };
  return h(
    "div",
    { class: "notices" },
    problem(isStale && `This page may be out of date. ${loadError.message}`),
    problem(actionError && [`That did not work: ${actionError.message}`, button("Close", dismiss, { class: "small" })]),
  );
}

function draw() {
  const focused = document.activeElement;
  const main = document.getElementById("main");
  patch(document.getElementById("sidebar"), sidebar());
  patch(main, [content(), notices()]);
  if (isLoaded) document.title = `${page.title()} · bonfire`;
  // An element loses the focus when it is moved, such as a row to another rank, or removed.
  if (document.activeElement !== focused) (focused.isConnected ? focused : main).focus({ preventScroll: true });
}

/** Reads the data of the page. Only one update runs at a time, so that an older answer never replaces a newer one. */
async function update() {
  isOutdated = true;
  if (isLoading) return;
  clearTimeout(timer);
  [isLoading, isOutdated] = [true, false];
  const started = performance.now();
  try {
    await Promise.all([page.load(), loadCaller()]);
    [isLoaded, loadError] = [true, loadError instanceof LoggedOut ? null : loadError];
    draw();
    if (!isOutdated) await page.loadMore?.();
    if (Date.now() - sidebarTime > SIDEBAR_MS || page.state?.() !== shownState) {
      [sidebarTime, shownState] = [Date.now(), page.state?.()];
      await loadSidebar();
    }
    loadError = null;
  } catch (error) {
    loadError = error;
    if (error instanceof LoggedOut) {
      clearSidebar();
      forgetCaller();
      sidebarTime = 0;
    }
  }
  isLoading = false;
  draw();
  if (isOutdated) return update();
  if (loadError instanceof LoggedOut) return;
  const pause = Math.max(loadError || page.isLive?.() ? LIVE_MS : IDLE_MS, Math.min(IDLE_MS, (performance.now() - started) * PAUSE_FACTOR));
  // A hidden page is updated when it is shown again.
  timer = setTimeout(() => document.hidden || update(), pause);
}

async function run(action) {
  actionError = null;
  try {
    await action();
  } catch (error) {
    actionError = error;
  }
  update();
}

/** Closes the open menu after Escape, or a click elsewhere. */
function closeMenu(event) {
  const menu = document.querySelector(".menu[open]");
  if (!menu || (event.type === "keydown" ? event.key !== "Escape" : menu.contains(event.target))) return;
  menu.open = false;
  if (event.type === "keydown") menu.firstChild.focus();
}

/** The parts of a path as texts, or null if one has an invalid escape. */
function decoded(parts) {
  try {
    return parts.map(decodeURIComponent);
  } catch {
    return null;
  }
}

function findPage() {
  for (const [path, open] of PAGES) {
    const found = path.exec(location.pathname);
    const names = found && decoded(found.slice(1));
    if (names) return open(...names);
  }
  return { load: () => Promise.reject(new Missing("There is no such page.")) };
}

// `bonfire open` puts the token into the fragment of the address, which browsers do not send to servers.
const token = new URLSearchParams(location.hash.slice(1)).get("token");
// Links that MLflow's client prints.
const mlflowLink = /^#\/experiments\/(\w+)(?:\/runs\/([\w-]+))?/.exec(location.hash);
if (token) history.replaceState(null, "", location.pathname + location.search);
if (mlflowLink) history.replaceState(null, "", mlflowLink[2] ? `/runs/${mlflowLink[2]}` : `/experiments/${mlflowLink[1]}`);

page = findPage();
// A login link in this tab, or another login in another one: nothing of the former user may stay.
addEventListener("hashchange", () => /^#(token=|\/experiments)/.test(location.hash) && location.reload());
addEventListener("storage", () => location.reload());
addEventListener("redraw", draw);
addEventListener("reload", update);
addEventListener("act", (event) => run(event.detail));
addEventListener("keydown", closeMenu);
addEventListener("pointerdown", closeMenu);
document.addEventListener("visibilitychange", () => document.hidden || update());
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
draw();
run(() => token && login(token));
