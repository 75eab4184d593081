// The side bar: who is logged in, and links to the main pages, and to the newest experiments and sweeps.

import { identity } from "./caller.js";
import { h } from "./dom.js";
import { button, quiet, stateOf } from "./parts.js";
import { call, escaped, forgetToken } from "./requests.js";

const SHOWN = 8;
const PAGES = {
  "/": "Overview",
  "/queue": "Queue",
  "/experiments": "Experiments",
  "/sweeps": "Sweeps",
  "/models": "Models",
  "/datasets": "Datasets",
  "/compare": "Compare",
};

/** The next page begins with the entries of this one, so that the bar does not flash. */
let entries = JSON.parse(sessionStorage.getItem("sidebar")) ?? {};

export async function loadSidebar() {
  const [experiments, sweeps] = await Promise.all([call("/v1/experiments"), call("/v1/sweeps")]);
  const used = experiments.filter((one) => one.runs > 0 || one.id !== "0");
  const newest = sweeps.reverse().sort((a, b) => (b.state === "running") - (a.state === "running"));
  entries = {
    Experiments: used.slice(0, SHOWN).map((one) => [`/experiments/${one.id}`, one.name, one.runs.toLocaleString("en")]),
    Sweeps: newest
      .slice(0, SHOWN)
      .map((one) => [`/sweeps/${escaped(one.sweep)}`, one.sweep, ["running", "paused", "failed"].includes(one.state) && stateOf(one)]),
  };
  sessionStorage.setItem("sidebar", JSON.stringify(entries));
}

export function clearSidebar() {
  entries = {};
  sessionStorage.removeItem("sidebar");
}

function logout() {
  forgetToken();
  clearSidebar();
  location.reload();
}

function loginNote(who) {
  const text = h("span", { title: who.name }, h("b", {}, who.name), quiet(who.role));
  return h("div", { class: "who", role: "group", "aria-label": "Login" }, text, button("Log out", logout, { class: "small" }));
}

export function sidebar() {
  const entry = ([href, name, note]) => {
    const content = [h("span", {}, name), note && h("small", { class: { running: "busy", failed: "bad" }[note] }, note)];
    return h("li", { key: href }, h("a", { href, title: name, "aria-current": href === location.pathname && "page" }, content));
  };
  const group = ([title, found]) =>
    found.length > 0 &&
    h(
      "div",
      { class: "recent" },
      h("p", {}, `Recent ${title.toLowerCase()}`),
      h("ul", { "aria-label": `Recent ${title.toLowerCase()}` }, found.map(entry)),
    );
  return [
    h("a", { class: "brand", href: "/" }, h("img", { src: import.meta.resolve("./icon.svg"), alt: "" }), "bonfire"),
    identity() && loginNote(identity()),
    h("ul", {}, Object.entries(PAGES).map(entry)),
    Object.entries(entries).map(group),
  ];
}
