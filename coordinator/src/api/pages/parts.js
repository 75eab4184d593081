// The parts from which all pages are made. README.md has their rules.

import { act, choices, h, isGiven } from "./dom.js";
import { age, plain } from "./format.js";
import { download, escaped } from "./requests.js";

export const link = (href, ...content) => h("a", { href }, content);
export const trialPath = (trial) => `/trials/${trial.split("/").map(escaped).join("/")}`;
export const trialLink = (trial, text = trial) => link(trialPath(trial), text);
export const sweepLink = (sweep) => link(`/sweeps/${escaped(sweep)}`, sweep);
export const experimentLink = (id, name) => link(`/experiments/${escaped(id)}`, name);
export const modelLink = (name, version) =>
  version ? link(`/models/${escaped(name)}?version=${version}`, `${name}@${version}`) : link(`/models/${escaped(name)}`, name);

export const quiet = (...content) => h("span", { class: "quiet" }, content);
export const code = (text) => h("code", {}, text);
export const button = (label, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, label);
export const downloadButton = (label, path, attributes) => button(label, () => act(() => download(path)), attributes);
export const tag = (text) => h("span", { class: "tag" }, text);
export const swatch = (colour) => h("span", { class: "swatch", style: { "--colour": `var(${colour})` } });

/** The heading of a page. `above`: links to where it belongs. */
export function heading(title, { above, beside, actions } = {}) {
  const path =
    above &&
    h(
      "div",
      { class: "path" },
      above.filter(Boolean).map((step) => h("span", {}, step)),
    );
  return h("header", {}, h("div", {}, path, h("div", { class: "row" }, h("h1", {}, title), beside)), h("div", { class: "row" }, actions));
}

export function card(title, content, actions) {
  const head = h("div", { class: "head" }, h("h2", {}, title), actions && h("div", { class: "row" }, actions));
  return h("section", { class: "card" }, head, content);
}

/** Says that there is nothing, and which command adds something. */
export const empty = (text, command) => h("div", { class: "empty" }, h("p", {}, text), command && h("pre", {}, command));

/** A reason. One with several lines, such as a traceback, keeps them. */
export const reasonView = (text) => (text?.includes("\n") ? h("pre", { tabindex: 0 }, plain(text)) : text && plain(text));

export const problem = (text) => text && h("p", { class: "problem", role: "alert" }, text);

const TONES = {
  busy: ["running"],
  good: ["completed", "finished", "ready", "stable", "promoted", "serving", "best"],
  warn: ["paused", "draining", "closed", "outdated", "checking", "occupied", "avoided", "away", "waiting", "slightly changed", "full", "busy", "awaits-owner"],
  bad: [
    "failed", "lost", "unreachable", "quarantined", "unhealthy", "no-driver", "no-engine", "disk-full", "diverged", "changed", "rolled back",
    "stranded", "blocked", "webhook-failing", "unstored-outputs",
  ],
};

/** A state, as a word in a colour. */
export function badge(state) {
  const word = state.toLowerCase();
  return h("span", { class: `badge ${Object.keys(TONES).find((tone) => TONES[tone].includes(word)) ?? ""}` }, word);
}

/** The state of a sweep for people. In documents, one that waits is running. */
export const stateOf = (sweep) => (sweep.waiting ? "waiting" : sweep.state);

/** How long ago something was, with the exact time as a tooltip. */
export function when(time) {
  const date = new Date(time || NaN);
  return Number.isNaN(date.getTime()) ? null : h("time", { datetime: date.toISOString(), title: date.toLocaleString() }, age(date));
}

export function bar(share, label) {
  const value = Math.round(Math.min(1, Math.max(0, share)) * 100);
  return h("span", { class: "bar", role: "meter", "aria-label": label, "aria-valuenow": value, style: { "--share": `${value}%` } });
}

/** Names and values in two columns. Those without a value are left out. */
export function facts(pairs) {
  const row = ([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value));
  return h("dl", { class: "facts" }, pairs.filter(([, value]) => isGiven(value)).map(row));
}

/** Large numbers: [name, value, note]. */
export function tiles(entries) {
  const tile = ([name, value, note]) =>
    h("div", { key: name }, h("dt", { title: name }, name), h("dd", {}, value), isGiven(note) && h("dd", { class: "note" }, note));
  return h("dl", { class: "tiles" }, entries.filter((entry) => entry && isGiven(entry[1])).map(tile));
}

/** A labelled list. The chosen option is stored in the address as `name`. */
export function select(label, name, options, chosen) {
  const onchange = (event) => choices.setAndReload({ [name]: event.target.value });
  const list = h(
    "select",
    { onchange, value: chosen },
    options.map((value) => h("option", { key: value, value }, value)),
  );
  return h("label", {}, label, list);
}

export const checkbox = (label, checked, onchange) => h("label", {}, h("input", { type: "checkbox", checked, onchange }), label);

/** A setting that is on or off, stored in the address as `name`. */
export function toggle(label, name, alsoChanged = {}) {
  const isOn = choices.get(name) === "1";
  return checkbox(label, isOn, () => choices.setAndReload({ [name]: !isOn && "1", ...alsoChanged }));
}

/** Fields and a button. `submit` gets the element of the form. */
export function form(fields, label, submit, attributes) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit(event.target);
  };
  return h("form", { class: "filter", onsubmit, ...attributes }, fields, h("button", {}, label));
}

export const searchBox = (label, attributes) => h("input", { type: "search", "aria-label": label, placeholder: label, ...attributes });

/** A field whose text is stored in the address as `name`. */
export function searchField(label, name, alsoChanged = {}) {
  const oninput = (event) => choices.set({ [name]: event.target.value, ...alsoChanged });
  return searchBox(label, { value: choices.get(name, ""), oninput });
}

/** A part that is folded until it is opened. `content` is only called then. */
export function fold(name, title, content) {
  const isOpen = choices.all("open").includes(name);
  const ontoggle = (event) => event.target.open !== choices.all("open").includes(name) && choices.toggle("open", name);
  return h("details", { key: name, open: isOpen, ontoggle }, h("summary", {}, title), isOpen && content());
}

/** The first `step` entries of a list, and a button for as many more. */
export function firstOf(name, entries, step) {
  const shown = Number(choices.get(name)) || step;
  const hidden = entries.length - shown;
  const more =
    hidden > 0 &&
    h(
      "p",
      {},
      button(`Show more (${hidden} left)`, () => choices.set({ [name]: shown + step })),
    );
  return [entries.slice(0, shown), more];
}
