// The overview: what runs, what needs attention, the newest sweeps and runs, and the workers. Also the list of all sweeps.

import { sparkline } from "./chart.js";
import { h } from "./dom.js";
import { loggingHelp } from "./experiment.js";
import { count, distinct, duration, number, objectiveTitle } from "./format.js";
import { machinesCard } from "./machines.js";
import { readCurves } from "./metrics.js";
import {
  badge,
  bar,
  card,
  code,
  empty,
  experimentLink,
  firstOf,
  heading,
  link,
  modelLink,
  quiet,
  reasonView,
  stateOf,
  sweepLink,
  tiles,
  trialLink,
  when,
} from "./parts.js";
import { timeOf, useTile } from "./queue.js";
import { whyDown } from "./releases.js";
import { call, escaped, orNull } from "./requests.js";
import { RUN_COLUMNS, commandColumns, readRuns, valueKind } from "./runs.js";
import { byInterest } from "./series.js";
import { grid, table, timeColumn } from "./table.js";

const DAY_MS = 86_400_000;
/** Drift changes slowly, so it is only read again after this time. */
const DRIFT_MS = 60_000;
/** Number of cards, and of rows in the short lists. */
const SHOWN = 8;

export const progress = ({ done, planned }) => (planned ? `${done} of ${planned}` : String(done));

const noSweeps = () => empty("There are no sweeps yet. To start one:", "bonfire init --example digits\nbonfire run digits.yaml");

/** `curves`: by sweep, the values of the objective of its best trial. */
function sweepColumns(sweeps, curves) {
  return [
    { name: "Sweep", class: "name", get: (sweep) => sweep.sweep, show: (sweep) => sweepLink(sweep.sweep) },
    sweeps.some((sweep) => sweep.owner) && { name: "User", get: (sweep) => sweep.owner },
    { name: "State", get: stateOf, show: (sweep) => badge(stateOf(sweep)) },
    ...commandColumns(sweeps),
    { name: "Trials", class: "number minor", get: (sweep) => sweep.done, show: progress, descends: true },
    { name: "Objective", class: "minor", get: (sweep) => objectiveTitle(sweep.objective) },
    { name: "Best", get: (sweep) => sweep.best?.value, descends: true },
    curves && { name: "Best curve", get: () => "", show: (sweep) => bestCurve(sweep, curves) },
    { name: "Best trial", get: (sweep) => sweep.best?.trial, show: (sweep) => sweep.best && trialLink(sweep.best.trial) },
    !curves && { name: "Experiment", get: (sweep) => sweep.experiment },
    timeColumn("Started", (sweep) => sweep.started, { descends: true }),
    { name: "Duration", class: "number", get: (sweep) => sweep.seconds, show: (sweep) => duration(sweep.seconds), descends: true },
  ].filter(Boolean);
}

const bestCurve = (sweep, curves) =>
  sparkline(curves.get(sweep.sweep)?.values, `${sweep.objective.metric} of the best trial of ${sweep.sweep}`);

export function sweepsPage() {
  let sweeps;
  const options = () => ({ sort: "-Started", key: (sweep) => sweep.sweep, none: noSweeps() });
  return {
    title: () => "Sweeps",
    load: async () => (sweeps = await call("/v1/sweeps")),
    isLive: () => true,
    view: () => [heading("Sweeps"), h("div", { class: "card" }, table("Sweeps", sweepColumns(sweeps), sweeps, options()))],
  };
}

function sweepCard(sweep, curves, queue) {
  const { best, objective } = sweep;
  const running = sweep.counts.running ?? 0;
  const place = (one) => (one.steps === undefined ? one.epochs > 0 && `epoch ${one.epochs}` : `step ${one.steps}`);
  const trial = (one) => {
    const entry = queue.running.find((other) => other.trial === one.trial);
    const parts = [`on ${one.worker ?? "a client"}`, entry?.progress ?? place(one), entry?.limit_seconds && timeOf(entry)];
    return h("li", { key: one.trial }, trialLink(one.trial), quiet(` ${parts.filter(Boolean).join(", ")}`));
  };
  const value = best && [quiet(`Best ${objectiveTitle(objective)}`), h("b", {}, trialLink(best.trial, number(best.value)))];
  return h(
    "article",
    { key: sweep.sweep, class: "card sweep" },
    h("div", { class: "head" }, h("h3", {}, sweepLink(sweep.sweep)), sweep.owner && quiet(sweep.owner), badge(stateOf(sweep))),
    objective.metric && h("div", { class: "best" }, h("div", {}, value || quiet("No value yet")), bestCurve(sweep, curves)),
    sweep.planned > 1 && bar(sweep.done / sweep.planned, `Progress of ${sweep.sweep}`),
    h(
      "div",
      { class: "head" },
      h("span", {}, `${progress(sweep)} trials`, running > 0 && `, ${running} running`),
      quiet(duration(sweep.seconds)),
    ),
    sweep.command && code(sweep.command),
    sweep.reason && quiet(sweep.reason),
    running > 0 && h("ul", {}, sweep.running.slice(0, 3).map(trial)),
  );
}

/** The servers of a deployment are the trials of a sweep, which has no progress and no best value. */
function deploymentCard({ name, model, spec, replicas }) {
  return h(
    "article",
    { key: `deployment ${name}`, class: "card sweep" },
    h("div", { class: "head" }, h("h3", {}, link(`/models/${escaped(model)}`, name)), badge(replicas.length > 0 ? "serving" : "waiting")),
    h("div", { class: "best" }, h("div", {}, quiet("Servers"), h("b", {}, replicas.length))),
    quiet(`Deployment of ${spec.model}`),
  );
}

const allWorkers = (fleet) => [...fleet.workers, ...fleet.lost, ...fleet.closed];

/** Which part of a worker is set aside, by or for whom, until when, and why. */
function holdText({ device, by, sweep, until, reason }) {
  const end = until && `until ${new Date(until).toLocaleTimeString()}`;
  const scope = [device, by && `by ${by}`, sweep && `for ${sweep}`, end].filter(Boolean).join(" ");
  return [scope, reason].filter(Boolean).join(": ");
}

/** An entry of the coordinator's list of what needs a person. */
function alertProblem({ state, worker, sweep, reason, text }) {
  return !worker && sweep ? { state, subject: sweepLink(sweep), text: reason } : { state, subject: text };
}

function workerReasons({ reason, set_aside: holds }) {
  const lines = holds.map((hold) => h("div", {}, badge(hold.state), " ", holdText(hold)));
  return [holds.every((hold) => hold.reason !== reason) && reason, ...lines];
}

/** What needs attention: [{ state, subject, text }]. */
function problems({ sweeps, fleet, failedRuns, deployments }, drifts) {
  const isRecent = (sweep) => sweep.state === "running" || Date.now() - new Date(sweep.started) - sweep.seconds * 1000 < DAY_MS;
  const ofSweep = (sweep) => {
    const [subject, failed] = [sweepLink(sweep.sweep), sweep.counts.failed ?? 0];
    if (sweep.state === "failed") return [{ state: "failed", subject, text: sweep.reason }];
    return [failed > 0 && { state: "failed", subject, text: `${count(failed, "trial")} failed` }];
  };
  const ofDeployment = (deployment) => {
    const { name, model, spec, replicas } = deployment;
    const limit = spec.monitor?.drift;
    const changed = drifts.get(model)?.columns.filter(({ psi, verdict }) => (limit ? psi > limit : verdict === "changed")) ?? [];
    const text = [`the deployment ${name} has no server`, whyDown(deployment, sweeps)].filter(Boolean).join(": ");
    return [
      spec.replicas !== 0 && replicas.length === 0 && { state: "waiting", subject: modelLink(model), text },
      changed.length > 0 && { state: "changed", subject: modelLink(model), text: `drift in ${count(changed.length, "column")}` },
    ];
  };
  const older = failedRuns.total - failedRuns.runs.length;
  return [
    ...fleet.attention.map(alertProblem),
    ...fleet.notices.map((text) => ({ state: "waiting", subject: "Fleet", text })),
    ...deployments.flatMap(ofDeployment),
    ...sweeps.filter(isRecent).flatMap(ofSweep),
    ...failedRuns.runs.map((run) => ({ state: "failed", subject: link(run.href, run.name), text: when(run.ended ?? run.started) })),
    older > 0 && { state: "failed", subject: link("/experiments", count(older, "more run")), text: "in the last 24 hours" },
  ].filter(Boolean);
}

function problemsCard(found) {
  const [shown, more] = firstOf("problems", found, SHOWN);
  const entry = ({ state, subject, text }) => h("li", {}, badge(state), h("span", {}, subject, " ", quiet(typeof text === "string" ? reasonView(text) : text)));
  return card("Needs attention", [h("ul", { class: "problems" }, shown.map(entry)), more]);
}

function runsCard({ runs }, experiments, sweeps) {
  const names = new Map(experiments.map((one) => [one.id, one.name]));
  const objectives = new Map(sweeps.map((sweep) => [sweep.sweep, sweep.objective.metric]));
  const keyOf = (run) => byInterest([...run.metrics.keys()], objectives.get(run.tags.get("bonfire.sweep")))[0];
  const { name, state, started, duration: length } = RUN_COLUMNS;
  const columns = [
    name,
    state,
    {
      name: "Experiment",
      class: "minor",
      get: (run) => run.experiment,
      show: (run) => experimentLink(run.experiment, names.get(run.experiment) ?? run.experiment),
    },
    { name: "Metric", get: (run) => keyOf(run) && `${valueKind(run, keyOf(run))} ${keyOf(run)}` },
    { name: "Value", get: (run) => run.metrics.get(keyOf(run)) },
    started,
    length,
    ...commandColumns(runs, (run) => run.tags.get("bonfire.command")),
  ];
  const list =
    runs.length > 0
      ? grid("Newest runs", columns, runs, { key: (run) => run.id })
      : empty("There are no runs yet. To log with MLflow's client:", loggingHelp());
  return card("Newest runs and trials", list, link("/experiments", "All experiments"));
}

/** Of the labels that describe single GPUs, only the problems are shown. */
const isShown = ([key]) => !/^device\..*:.*\.(numerics|bf16|model|memory)$/.test(key);

const WORKER_COLUMNS = [
  { name: "Worker", class: "name", get: (worker) => worker.worker },
  { name: "State", get: (worker) => worker.state, show: (worker) => [badge(worker.state), when(worker.lost)] },
  {
    name: "Slots in use",
    get: (worker) => worker.used,
    show: ({ used, slots, worker }) => h("div", { class: "nested" }, bar(used / (slots || 1), `Slots of ${worker}`), `${used} of ${slots}`),
  },
  { name: "Devices", get: (worker) => distinct(worker.devices).join(", ") },
  {
    name: "Labels",
    get: (worker) =>
      Object.entries(worker.labels)
        .filter(isShown)
        .map((pair) => pair.join("="))
        .join(", "),
  },
  { name: "Reason", class: "prose", get: (worker) => worker.reason ?? worker.set_aside[0]?.state, show: workerReasons },
];

export function overviewPage() {
  let data;
  let driftTime = 0;
  const [curves, drifts] = [new Map(), new Map()];
  const serving = () => data.deployments.filter((one) => one.sweep);
  const isActive = (sweep) => sweep.state === "running" && !sweep.tags?.["bonfire.deployment"];
  const running = () => data.sweeps.filter(isActive).sort((a, b) => Boolean(a.waiting) - Boolean(b.waiting));
  const others = () => data.sweeps.filter((sweep) => sweep.state !== "running").slice(0, SHOWN);

  async function load() {
    // Failed trials are counted with their sweep.
    const failed = `status = 'FAILED' and end_time > ${Date.now() - DAY_MS} and tags.bonfire.trial IS NULL`;
    const [sweeps, fleet, experiments, newest, failedRuns, deployments, queue, machines] = await Promise.all([
      call("/v1/sweeps"),
      call("/v1/fleet"),
      call("/v1/experiments"),
      readRuns({ limit: SHOWN }),
      readRuns({ filter: failed, limit: 3 }),
      call("/v1/deployments"),
      call("/v1/queue"),
      call("/v1/fleet/machines"),
    ]);
    data = { sweeps: sweeps.reverse(), fleet, experiments, newest, failedRuns, deployments, queue, machines };
  }

  async function loadMore() {
    const read = async ({ sweep, state, best, objective }) => {
      const version = JSON.stringify([state, best]);
      if (!best || (state !== "running" && curves.get(sweep)?.version === version)) return;
      const found = await orNull(readCurves({ trial: best.trial, key: objective.metric, points: 60 }));
      curves.set(sweep, { version, values: found?.get(objective.metric)?.values });
    };
    await Promise.all([...firstOf("cards", running(), SHOWN)[0], ...others()].map(read));
    if (Date.now() - driftTime < DRIFT_MS) return;
    const readDrift = async ({ model }) => drifts.set(model, await orNull(call(`/v1/monitoring/${escaped(model)}`)));
    await Promise.all(data.deployments.map(readDrift));
    driftTime = Date.now();
  }

  function view() {
    const { sweeps, fleet, experiments, newest, queue } = data;
    const [waiting, workers] = [running().filter((sweep) => sweep.waiting).length, count(fleet.workers.length, "worker")];
    const found = problems(data, drifts);
    const sum = (list, field) => list.reduce((total, one) => total + one[field], 0);
    const [cards, moreCards] = firstOf("cards", running(), SHOWN);
    const active = [...cards.map((sweep) => sweepCard(sweep, curves, queue)), ...serving().map(deploymentCard)];
    const none = empty("No worker is connected. To start one:", "bonfire worker --coordinator HOST:PORT");
    const ended = others().length > 0 && grid("Other sweeps", sweepColumns(others(), curves), others(), { key: (sweep) => sweep.sweep });
    return [
      heading("Overview"),
      data.machines.length > 0 && machinesCard(data.machines),
      tiles([
        ["Running sweeps", running().length - waiting, [waiting > 0 && [link("/queue", `${waiting} waiting`), ", "], `${sweeps.length} in all`]],
        ["Running runs and trials", sum(experiments, "running"), `${sum(experiments, "runs").toLocaleString("en")} in all`],
        [...useTile(queue), workers],
        ["Problems", h("span", { class: found.length > 0 && "bad" }, found.length), "in the last 24 hours"],
      ]),
      active.length > 0 && h("section", { class: "cards", "aria-label": "Running now" }, active),
      moreCards,
      found.length > 0 && problemsCard(found),
      (ended || sweeps.length === 0) && card("Recent sweeps", ended || noSweeps(), link("/sweeps", "All sweeps")),
      runsCard(newest, experiments, sweeps),
      card("Workers", table("Workers", WORKER_COLUMNS, allWorkers(fleet), { none, size: 20 })),
    ];
  }

  return { title: () => "Overview", load, loadMore, view, isLive: () => true };
}
