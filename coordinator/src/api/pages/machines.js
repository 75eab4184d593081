// The machines, with a cell for each GPU: who holds it, and whether it works.

import { choices, h } from "./dom.js";
import { count, distinct, duration } from "./format.js";
import { badge, bar, button, card, firstOf, quiet, searchField, trialLink, trialPath } from "./parts.js";

/** With more GPUs than this, a cell is only its mark. */
const CELLS_MAX = 64;
const JOBS_SHOWN = 6;
const MACHINES_SHOWN = 256;

/** The marks tell the states apart without colours. `bonfire top` has the same marks. */
const STATES = {
  busy: { mark: "#", name: "busy" },
  idle: { mark: "!", name: "idle but held" },
  held: { mark: "?", name: "held, load unknown" },
  free: { mark: "·", name: "free" },
  "set-aside": { mark: "×", name: "set aside" },
};

const ownerOf = (job) => job.owner ?? "the fleet";
const owners = (gpu) => distinct(gpu.jobs.map(ownerOf)).join(", ");
const stateText = (gpu) => (gpu.state === "idle" ? `idle ${duration(Math.round(gpu.idle_seconds))}` : STATES[gpu.state].name);
const foreignText = (gpu) => gpu.has_foreign_process && "foreign process";
const mark = (state) => h("span", { class: `mark is-${state}`, "aria-hidden": "true" }, STATES[state].mark);

function amounts({ load_percent: load, memory_used_bytes: used, memory_bytes: memory }) {
  const share = memory && `${(used / 2 ** 30).toFixed(1)} of ${Math.round(memory / 2 ** 30)} GiB`;
  return [load !== null && `${load} %`, share].filter(Boolean).join(", ");
}

function cell(gpu) {
  return h(
    "div",
    { key: gpu.device, class: `gpu is-${gpu.state}`, title: gpu.model },
    h("div", { class: "state" }, mark(gpu.state), h("span", {}, stateText(gpu)), quiet(gpu.device)),
    gpu.jobs.map((job) => h("div", {}, h("b", {}, ownerOf(job)), " ", trialLink(job.trial))),
    gpu.has_foreign_process && h("div", {}, foreignText(gpu)),
    gpu.set_aside && h("div", { title: gpu.set_aside }, gpu.set_aside),
    h("div", { class: "amounts" }, quiet(amounts(gpu))),
  );
}

function smallCell(gpu) {
  const user = foreignText(gpu) || owners(gpu);
  const title = [gpu.device, stateText(gpu), user, gpu.jobs[0]?.trial, amounts(gpu), gpu.set_aside].filter(Boolean).join(", ");
  const attributes = { key: gpu.device, class: `mark is-${gpu.state}`, title, "aria-label": title };
  // The keyboard reaches the same links through the button of the machine.
  const target = gpu.jobs.length > 0 ? { href: trialPath(gpu.jobs[0].trial), tabindex: -1 } : { role: "img" };
  return h(target.href ? "a" : "span", { ...attributes, ...target }, STATES[gpu.state].mark);
}

function slotsCell({ worker, slots, slots_used: used, jobs }, isSmall) {
  const load = bar(used / (slots || 1), `Slots in use on ${worker}`);
  if (isSmall) return [load, quiet(`${used}/${slots}`)];
  return h(
    "div",
    { class: `gpu slots is-${used > 0 ? "busy" : "free"}` },
    h("div", {}, `${used} of ${count(slots, "slot")} in use`),
    jobs.slice(0, JOBS_SHOWN).map((job) => h("div", {}, h("b", {}, ownerOf(job)), " ", trialLink(job.trial))),
    jobs.length > JOBS_SHOWN && quiet(`and ${jobs.length - JOBS_SHOWN} more`),
    load,
  );
}

function machineRow(machine, isSmall) {
  const { worker, state, gpus } = machine;
  const name = isSmall ? button(worker, () => choices.set({ gpus: worker }), { title: `Show the GPUs of ${worker}` }) : h("b", {}, worker);
  return h(
    "div",
    { class: "machine" },
    h("div", { class: "label" }, name, state !== "ready" && !isSmall && badge(state), !isSmall && quiet(gpus[0]?.model)),
    h("div", { class: "cells" }, gpus.length > 0 ? gpus.map(isSmall ? smallCell : cell) : slotsCell(machine, isSmall)),
  );
}

/** The machines with those GPUs that have the chosen state, and the searched name of a machine, user, job or model. */
function filtered(machines) {
  const state = choices.get("state");
  const text = choices.get("gpus", "").trim().toLowerCase();
  const has = (...names) => names.some((name) => name?.toLowerCase().includes(text));
  const hasJob = ({ jobs }) => jobs.some((job) => has(ownerOf(job), job.trial));
  const named = machines.filter((machine) => machine.worker.toLowerCase() === text);
  return (named.length > 0 ? named : machines).flatMap((machine) => {
    if (machine.gpus.length === 0) return !state && (has(machine.worker) || hasJob(machine)) ? [machine] : [];
    const gpus = machine.gpus.filter((gpu) => (!state || gpu.state === state) && (has(machine.worker, gpu.model) || hasJob(gpu)));
    return gpus.length > 0 ? [{ ...machine, gpus }] : [];
  });
}

function legend(gpus) {
  return Object.entries(STATES).map(([state, { name }]) => {
    const total = gpus.filter((gpu) => gpu.state === state).length;
    const isChosen = choices.get("state") === state;
    const choose = () => choices.set({ state: isChosen ? "" : state });
    return (total > 0 || isChosen) && button([mark(state), ` ${total} ${name}`], choose, { "aria-pressed": String(isChosen) });
  });
}

export function machinesCard(machines) {
  const [shown, more] = firstOf("machines", filtered(machines), MACHINES_SHOWN);
  const isSmall = shown.reduce((sum, machine) => sum + (machine.gpus.length || 1), 0) > CELLS_MAX && shown.length > 1;
  const rows = shown.map((machine) => machineRow(machine, isSmall));
  return card("Machines", [
    h("div", { class: "tools states" }, legend(machines.flatMap((machine) => machine.gpus)), searchField("Machine, user or job", "gpus")),
    shown.length > 0 ? h("div", { class: isSmall ? "machines small" : "machines" }, rows) : quiet("Nothing matches."),
    more,
  ]);
}
