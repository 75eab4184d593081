// Runs as the pages use them: reading them, and their columns in tables. Trials are runs, too.

import { choices, h } from "./dom.js";
import { distinct, duration, number, parameter } from "./format.js";
import { readCurves } from "./metrics.js";
import { badge, link, quiet, swatch, trialPath } from "./parts.js";
import { withProvenance } from "./provenance.js";
import { address, call, escaped, orNull } from "./requests.js";
import { colour, likelyGoal } from "./series.js";
import { timeColumn } from "./table.js";

/** Maximum number of runs that can be ticked. */
export const CHOSEN_MAX = 24;

export const pairs = (list, convert = (value) => value) => new Map((list ?? []).map(({ key, value }) => [key, convert(value)]));

/** The ID of the run of a trial. */
export const runId = (trial) => trial.replace("/", "-").replaceAll(".", "_");

/** Converts a run from MLflow's format. */
function converted({ info, data, inputs, outputs, children, state, seconds, may_change: mayChange }) {
  const tags = pairs(data.tags);
  const isDeleted = info.lifecycle_stage === "deleted";
  const trial = tags.get("bonfire.trial");
  const metrics = pairs(data.metrics, Number);
  return {
    id: info.run_id,
    name: info.run_name,
    // The sweep of a deleted run may be gone.
    href: trial && !isDeleted ? trialPath(trial) : `/runs/${escaped(info.run_id)}`,
    experiment: info.experiment_id,
    state: isDeleted ? "deleted" : state,
    hasDiverged: [...metrics].some(([key, value]) => /loss/i.test(key) && !Number.isFinite(value)),
    user: info.user_id,
    owner: tags.get("bonfire.owner"),
    started: info.start_time,
    ended: info.end_time,
    params: pairs(data.params),
    datasets: inputs.dataset_inputs,
    models: outputs.model_outputs.map((output) => output.model_id),
    parent: tags.get("mlflow.parentRunId"),
    trial,
    metrics,
    tags,
    children,
    seconds,
    mayChange,
  };
}

/** Throws if there is no such run. */
export const readRun = async (id) => converted(await call(`/v1/runs/${escaped(id)}`));

/** A page of runs: { total, runs }. */
export async function readRuns(query) {
  const { total, runs } = await call(address("/v1/runs", query));
  return { total, runs: runs.map(converted) };
}

export const childrenFilter = (run) => `tags.mlflow.parentRunId = '${run.id}'`;

export async function curvesOf(run, query = {}) {
  const ofTrial = run.trial && (await orNull(readCurves({ trial: run.trial, ...query })));
  return ofTrial || readCurves({ run: run.id, ...query });
}

/** Returns a function that adds `curves` and `provenance` to runs. It only reads those of runs that have changed since its last call. */
export function curveReader() {
  let known = new Map();
  return async (runs) => {
    const read = async (run) => {
      const version = JSON.stringify([run.state, run.ended, [...run.metrics]]);
      const old = known.get(run.id);
      const isCurrent = old?.version === version && run.state !== "running";
      if (isCurrent) return { ...old, ...run };
      const [curves, described] = await Promise.all([curvesOf(run, { points: 2000 }), run.provenance ? run : withProvenance(run)]);
      return { ...described, version, curves };
    };
    const found = await Promise.all(runs.map(read));
    known = new Map(found.map((run) => [run.id, run]));
    return found;
  };
}

/** The IDs of the ticked runs. Older links name trials. */
export const chosenIds = () => [...new Set([...choices.all("trial").map(runId), ...choices.all("run")])].slice(0, CHOSEN_MAX);

export const choose = (ids) => choices.setAndReload({ run: distinct(ids).slice(0, CHOSEN_MAX), trial: null });

/** Changes which runs a list shows. */
export const search = (changes) => choices.setAndReload({ page: null, ...changes });

/** A column of tick boxes for rows with `id` and `name`. With `rows`, its header ticks the first of them, or clears all ticks. */
export function tickColumn(rows) {
  const chosen = chosenIds();
  const box = ({ id, name }) => {
    const checked = chosen.includes(id);
    const isFull = !checked && chosen.length >= CHOSEN_MAX;
    const onchange = () => choose(checked ? chosen.filter((other) => other !== id) : [...chosen, id]);
    const title = isFull && `At most ${CHOSEN_MAX} can be chosen`;
    return h("input", { type: "checkbox", "aria-label": `Choose ${name}`, checked, disabled: isFull, title, onchange });
  };
  const label = chosen.length > 0 ? "Clear all ticks" : `Tick the first ${Math.min(rows?.length, CHOSEN_MAX)} rows`;
  const onchange = () => choose(chosen.length > 0 ? [] : rows.map((row) => row.id));
  const all = rows && h("input", { type: "checkbox", "aria-label": label, title: label, checked: chosen.length > 0, onchange });
  return { id: "tick", head: all ?? h("span", { class: "unseen" }, "Chosen"), class: "tick", get: () => "", show: box };
}

export function compareButton() {
  const run = chosenIds();
  const label = run.length > 0 ? `Compare ${run.length}` : "Compare";
  return h("a", { class: run.length > 0 ? "button primary" : "button", href: address("/compare", { run }) }, label);
}

export const runState = (run) => [!(run.hasDiverged && run.state === "finished") && badge(run.state), run.hasDiverged && badge("diverged")];

export const runDuration = (run) => run.seconds !== null && duration(run.seconds);

/** The name of a run, with its colour if it is one of the runs in the charts. */
export function runName(run, plotted = []) {
  const index = plotted.indexOf(run.id);
  const excluded = run.tags?.get("bonfire.excluded");
  return [index >= 0 && swatch(colour(index)), link(run.href, run.name), excluded && h("span", { class: "quiet" }, ` ${excluded}`)];
}

/** The columns of every list of runs. Their IDs are the names by which the coordinator sorts. */
export const RUN_COLUMNS = {
  name: { id: "run_name", name: "Run", class: "name", get: (run) => run.name, show: (run) => runName(run) },
  state: { id: "state", name: "State", get: (run) => run.state, show: runState },
  started: timeColumn("Started", (run) => run.started, { id: "start_time", class: "minor", descends: true }),
  duration: {
    id: "duration",
    name: "Duration",
    class: "number minor",
    get: (run) => run.seconds,
    show: runDuration,
    descends: true,
  },
};

/** Which value of a metric a run has: "last", or for the objective of a trial also "best" or "mean". */
export function valueKind(run, key) {
  const [, kind, metric] = /^(\w+) (.*)$/s.exec(run.tags.get("bonfire.objective") ?? "") ?? [];
  return metric === key ? kind : "last";
}

/** The column with the commands of jobs, if there are any. */
export const commandColumns = (rows, get = (row) => row.command) =>
  rows.some(get) ? [{ id: "tags.bonfire.command", name: "Command", class: "minor", get }] : [];

/** The column with an ID such as metrics.loss, params.lr or tags.team. The first click on a metric puts the best run on top. */
export function keyColumn(id, runs = []) {
  const [, kind, key] = /^(metrics|params|tags)\.(.+)$/s.exec(id) ?? [];
  if (!kind) return null;
  const get = (run) => (kind === "params" ? parameter(run.params.get(key)) : run[kind].get(key));
  const column = { id, name: key, class: kind, get };
  if (kind !== "metrics") return column;
  const kinds = distinct(runs.filter((run) => run.metrics.has(key)).map((run) => valueKind(run, key)));
  const show = (run) => run.metrics.has(key) && [quiet(`${valueKind(run, key)} `), number(get(run))];
  return { ...column, descends: likelyGoal(key) !== "minimize", ...(kinds.length > 1 ? { show } : { name: [...kinds, key].join(" ") }) };
}
