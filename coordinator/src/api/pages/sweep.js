// The page of a sweep: its best trial, curves, the effect of the parameters, and all trials.

import { chart } from "./chart.js";
import { act, choices, h, redraw } from "./dom.js";
import { byName, distinct, duration, number, objectiveTitle, percent, plain, text } from "./format.js";
import { chartControls, chartSettings, convertTime, line } from "./metrics.js";
import { progress } from "./overview.js";
import { axesOf, isSelected, isWide, parallel } from "./parallel.js";
import {
  badge,
  bar,
  button,
  card,
  downloadButton,
  empty,
  facts,
  heading,
  link,
  reasonView,
  select,
  stateOf,
  swatch,
  sweepLink,
  tiles,
  trialLink,
  trialPath,
  when,
} from "./parts.js";
import { Refused, call, escaped } from "./requests.js";
import { chosenIds, compareButton, runId, tickColumn } from "./runs.js";
import { BAND_NOTE, averagesSeeds, isSeed, meanLines, seedsToggle, withoutSeed } from "./seeds.js";
import { COLOURS, byInterest, colour, extent, isSystem, likelyGoal, stem } from "./series.js";
import { grid, matching, table } from "./table.js";

/** Importance takes long to calculate, so it is only updated after this time. */
const IMPORTANCE_MS = 30_000;
/** The coordinator sends all trials of a sweep with at most this many. */
const SAMPLE_MAX = 2000;
/** After an action, the buttons rest for this time. Otherwise a double click on Pause could hit Resume. */
const REST_MS = 1000;
const ACTIONS = { pause: "Pause", resume: "Resume", retry: "Retry failed trials", cancel: "Cancel" };

let isResting = false;

const hasValue = (trial) => typeof trial.value === "number";
const canWin = (trial) => trial.place !== undefined && !trial.excluded;
const isBetter = (goal, a, b) => (goal === "minimize" ? a < b : a > b);

/** The trials that have a colour, with that colour: the ticked ones, or else the best. */
function colours({ trials }) {
  const chosen = chosenIds();
  const ticked = trials.filter((trial) => chosen.includes(trial.id)).sort((a, b) => chosen.indexOf(a.id) - chosen.indexOf(b.id));
  const ranked = trials.filter(canWin).sort((a, b) => a.place - b.place);
  const found = ticked.length > 0 ? ticked : (ranked.length > 0 ? ranked : trials).slice(0, COLOURS);
  return new Map(found.map((trial, index) => [trial.number, colour(index)]));
}

function stepsCard({ step }) {
  const list = (sweeps) => sweeps.length > 0 && sweeps.map((one) => h("div", {}, sweepLink(one.sweep), " ", badge(stateOf(one))));
  const outdated = step.outdated && "a step before this one has run again since";
  return card("Pipeline", facts([["Steps before", list(step.predecessors)], ["Steps after", list(step.followers)], ["Outdated", outdated]]));
}

/** Trials as the points of a chart. */
function points(name, trials, x, y, more) {
  const [names, hrefs] = [trials.map((trial) => `trial ${trial.number}`), trials.map((trial) => trialPath(trial.trial))];
  return { name, names, hrefs, x: trials.map(x), y: trials.map(y), points: true, colour: colour(0), ...more };
}

function bestChart({ objective, trials }, settings) {
  const done = trials.filter(canWin);
  let best = done[0]?.value;
  const y = done.map((trial) => (best = isBetter(objective.goal, trial.value, best) ? trial.value : best));
  const all = points(
    "trials",
    done,
    (trial) => trial.number,
    (trial) => trial.value,
  );
  const series = [all, { name: "best so far", x: all.x, y, colour: colour(1) }];
  return chart("Best so far", series, { ...settings, x: "trial", y: objective.metric, goal: objective.goal, stepped: true, height: 280 });
}

function curvesChart(sweep, curves, coloured, settings) {
  const field = { step: "steps", epoch: "epochs", time: "seconds" }[settings.by];
  const ranks = [...coloured.keys()];
  // A fork also differs in the checkpoint with which it began.
  const seedKeys = new Map(sweep.trials.map((trial) => [trial.number, withoutSeed(Object.entries(trial.parameters)) + trial.parent]));
  const lines = curves.trials.map((trial) => ({
    ...line(trial[field], trial.values, settings.smoothing),
    name: `trial ${trial.number}`,
    href: trialPath(`${sweep.sweep}/${trial.number}`),
    colour: coloured.get(trial.number) ?? "--quiet",
    faint: !coloured.has(trial.number),
    rank: ranks.indexOf(trial.number),
    seedKey: seedKeys.get(trial.number) ?? trial.number,
  }));
  lines.sort((a, b) => a.faint - b.faint || a.rank - b.rank);
  const series = averagesSeeds() ? meanLines(lines) : lines;
  const notes = [series.some((one) => one.band) && BAND_NOTE, curves.thinned && "Curves are thinned out; the page of a trial has more points."];
  return chart(
    "Curves",
    series,
    {
      ...settings,
      x: settings.by === "time" ? convertTime(series) : settings.by,
      y: curves.key,
      goal: curves.key === sweep.objective.metric ? sweep.objective.goal : likelyGoal(curves.key),
      height: 280,
      note: notes.filter(Boolean).join(". "),
    },
  );
}

function parameterChart({ objective, trials }, names, settings) {
  const name = names.find((one) => one === choices.get("parameter")) ?? names[0];
  const found = trials.filter((trial) => hasValue(trial) && Object.hasOwn(trial.parameters, name));
  const values = found.map((trial) => trial.parameters[name]);
  const texts = values.some((value) => typeof value !== "number") ? distinct(values.map(text)).sort(byName) : undefined;
  const x = (trial) => (texts ? texts.indexOf(text(trial.parameters[name])) : trial.parameters[name]);
  return chart("Parameter and value", [points(name, found, x, (trial) => trial.value)], {
    ...settings,
    x: name,
    y: objective.metric,
    goal: objective.goal,
    texts,
    logX: !texts && isWide(extent(values) ?? []),
    actions: select("Parameter", "parameter", names, name),
  });
}

/** The first two objectives of each trial. */
function paretoChart({ objectives, trials }) {
  const series = (name, isOnFront, more) => {
    const found = trials.filter((trial) => trial.values?.length > 1 && Boolean(trial.pareto) === isOnFront);
    return points(
      name,
      found,
      (trial) => trial.values[0],
      (trial) => trial.values[1],
      more,
    );
  };
  const all = [series("other trials", false, { colour: "--quiet", faint: true }), series("Pareto front", true)];
  return chart("Pareto front", all, { x: objectives[0].metric, y: objectives[1].metric, note: `y axis: ${objectives[1].metric}` });
}

function importanceCard({ parameters, refusal }) {
  const columns = [
    { name: "Parameter", get: (one) => one.parameter },
    { name: "Share of the variance", class: "fill", get: (one) => one.importance, show: (one) => bar(one.importance, one.parameter) },
    { name: "Importance", class: "number", get: (one) => percent(one.importance) },
  ];
  return card("Importance of parameters", refusal ? empty(refusal) : grid("Importance", columns, parameters));
}

function reasonOf({ reason, excluded, extra_training: extra }) {
  const mark = extra && `trained longer after a restart: ${extra.trained} ${extra.unit}s instead of ${extra.expected}`;
  return [excluded, mark, reason].filter(Boolean).join("; ");
}

/** Returns the position of a trial in the table: its place, or right after the trial that it repeats. */
function positions(trials) {
  const places = new Map(trials.map((trial) => [trial.trial, trial.place]));
  for (const { repeats, place } of trials) if (repeats && place) places.set(repeats, place + 0.25);
  return ({ place, trial, repeats }) => place ?? (repeats ? places.get(repeats) + 0.5 : places.get(trial));
}

/** The columns of the further objectives, and of the results of `search.confirm`. */
function resultColumns({ objectives = [], trials }) {
  const [, ...further] = objectives;
  const isConfirmed = trials.some((trial) => trial.confirmed);
  return [
    ...further.map(({ metric, goal }, at) => ({ name: metric, get: (trial) => trial.values?.[at + 1], descends: goal === "maximize" })),
    further.length > 0 && { name: "Pareto front", get: (trial) => (trial.pareto ? "yes" : undefined) },
    isConfirmed && { name: "Mean of seeds", get: (trial) => trial.confirmed?.mean },
    isConfirmed && { name: "95 % interval", get: (trial) => trial.confirmed?.interval?.map(number).join(" to ") },
  ].filter(Boolean);
}

/** The parallel coordinates and the table of trials, which show the same selection. */
function trialsCards(sweep, names, coloured, valueName) {
  const { metric, goal } = sweep.objective;
  const begun = sweep.trials.filter((trial) => trial.epochs > 0 || trial.steps !== undefined);
  const countsSteps = begun.length > 0 && begun.every((trial) => trial.steps !== undefined);
  const name = (trial) =>
    h("span", { class: "nested" }, coloured.has(trial.number) && swatch(coloured.get(trial.number)), trialLink(trial.trial, trial.number));
  const columns = [
    tickColumn(),
    { name: "Trial", class: "name", get: (trial) => trial.number, show: name },
    { name: "Place", class: "number", get: positions(sweep.trials), show: (trial) => trial.place ?? "" },
    { name: "State", get: (trial) => trial.state, show: (trial) => badge(trial.state) },
    { id: "value", name: metric ? valueName : "Value", get: (trial) => trial.value, descends: goal === "maximize" },
    ...resultColumns(sweep),
    { name: countsSteps ? "Steps" : "Epochs", get: (trial) => (countsSteps ? trial.steps : trial.epochs), descends: true },
    ...names.map((one) => ({ id: `params.${one}`, name: one, class: "params", get: (trial) => trial.parameters[one] })),
    { name: "Worker", get: (trial) => trial.worker },
    { name: "Reason", get: (trial) => plain(reasonOf(trial)).split("\n")[0] },
  ];
  const chosen = chosenIds();
  const options = {
    sort: "Place",
    key: (trial) => trial.number,
    isChosen: (trial) => chosen.includes(trial.id),
  };

  const drawn = names.length > 0 ? sweep.trials.filter(hasValue) : [];
  const axes = axesOf(metric, names, drawn);
  const selected = sweep.trials.filter((trial) => isSelected(axes, trial));
  const shown = new Set(matching("Trials", columns, selected));
  const none = empty(sweep.trials.length > 0 ? "No trial is in the selection." : "No trial has started yet.");
  const csv = downloadButton("Download CSV", `trials/${escaped(sweep.sweep)}`, { title: "All trials of the sweep" });
  return [
    drawn.length > 0 && parallel("Parallel coordinates", axes, drawn, shown, (trial) => coloured.get(trial.number)),
    card("Trials", table("Trials", columns, selected, { ...options, size: 15, none }), [csv, compareButton()]),
  ];
}

function buttons({ sweep, actions, best }) {
  const control = (action) => () => {
    if (isResting || (action === "cancel" && !confirm(`Cancel ${sweep}? Its trials end; their results stay.`))) return;
    isResting = true;
    setTimeout(() => {
      isResting = false;
      redraw();
    }, REST_MS);
    act(() => call(`/v1/sweeps/${escaped(sweep)}/${action}`, {}));
  };
  return [
    best?.checkpoint && downloadButton("Download best weights", `checkpoints/${best.checkpoint}`, { title: best.checkpoint }),
    actions.map((action) => button(ACTIONS[action], control(action), { "aria-disabled": isResting && "true" })),
  ];
}

function summaryTiles(sweep, row) {
  const { best, objective } = sweep;
  const states = Object.entries(row.counts)
    .filter(([, n]) => n > 0)
    .map(([state, n]) => `${n} ${state}`);
  return tiles([
    best && [`Best ${objectiveTitle(objective)}`, number(best.value), [trialLink(best.trial), best.confirmed && `, mean of ${best.confirmed.seeds} seeds`]],
    ["On the test rows", number(Object.entries(best?.test ?? {}).find(([key]) => stem(key) === stem(objective.metric))?.[1])],
    ["Trials", progress(row), states.join(", ")],
    ["Duration", duration(sweep.seconds), ["started ", when(sweep.started)]],
  ]);
}

/** Says if the page has only some of the trials. */
function sampleNote({ sweep, trials }, row) {
  if (row.trials <= SAMPLE_MAX || row.trials <= trials.length) return false;
  const shown = `This page shows ${trials.length} of ${row.trials} trials: the best, running, failed and newest ones, and a sample of the others.`;
  return empty(`${shown} The CSV file has all:`, `bonfire sweep export ${sweep} trials.csv`);
}

function aboutCard({ best, experiment, origin, tags }) {
  return card(
    "Best parameters and origin",
    facts([
      ...Object.entries(best?.parameters ?? {}).map(([name, value]) => [name, text(value)]),
      ["Not as asked for", best?.caveats?.join("; ")],
      ["Experiment", experiment],
      ["Commit", origin?.git && `${origin.git.commit}${origin.git.dirty ? " with changes" : ""}`],
      ["Submitted with", origin?.version && `bonfire ${origin.version}`],
      ...Object.entries(tags ?? {}).map(([name, value]) => [`Tag ${name}`, value]),
    ]),
  );
}

export function sweepPage(name) {
  let sweep, row, curves, importance;

  async function load() {
    // The name in the address may be a prefix or "last", which can later mean another sweep.
    const path = `/v1/sweeps/${escaped(sweep?.sweep ?? name)}`;
    [sweep, row] = await Promise.all([call(`${path}/sample`), call(`${path}/summary`)]);
    for (const trial of sweep.trials) Object.assign(trial, { id: runId(trial.trial), name: trial.trial });
  }

  async function loadMore() {
    const path = `/v1/sweeps/${escaped(sweep.sweep)}`;
    const read = (key) => call(`${path}/sample/curves?key=${escaped(key)}`);
    curves = await read(choices.get("metric", sweep.objective.metric || (curves?.key ?? "")));
    // A single program may have no objective. Then its first metric is shown.
    if (curves.key === "" && curves.keys.length > 0) curves = await read(byInterest(curves.keys)[0]);
    if (importance?.state === sweep.state && !importance.refusal && Date.now() - importance.time < IMPORTANCE_MS) return;
    const found = await call(`${path}/importance`).then(
      (parameters) => ({ parameters: parameters.toSorted((a, b) => b.importance - a.importance) }),
      (error) => (error instanceof Refused ? { refusal: error.message } : Promise.reject(error)),
    );
    importance = { ...found, state: sweep.state, time: Date.now() };
  }

  function view() {
    const searched = distinct(sweep.trials.flatMap((trial) => Object.keys(trial.parameters))).sort(byName);
    const names = distinct([
      ...(importance?.parameters ?? []).map((one) => one.parameter).filter((one) => searched.includes(one)),
      ...searched,
    ]);
    const [settings, coloured, done] = [chartSettings(curves?.trials ?? []), colours(sweep), sweep.trials.filter(hasValue)];
    const keys = curves && byInterest(distinct([curves.key, ...curves.keys.filter((key) => !isSystem(key))]), sweep.objective.metric);
    const hasSeeds = searched.some(isSeed) || sweep.trials.some((trial) => trial.repeats);
    const isSearch = names.length > 0 && done.length > 0;
    const reason = sweep.reason && h("div", { class: sweep.state === "failed" ? "bad" : "quiet" }, reasonView(sweep.reason));
    return [
      heading(sweep.sweep, { above: [link("/sweeps", "Sweeps")], beside: [badge(stateOf(sweep)), reason], actions: buttons(row) }),
      summaryTiles(sweep, row),
      sweep.step && stepsCard(sweep),
      sampleNote(sweep, row),
      curves?.keys.length > 0 && [
        h("div", { class: "tools" }, select("Metric", "metric", keys, curves.key), chartControls(settings), hasSeeds && seedsToggle()),
        h("div", { class: "pair" }, curvesChart(sweep, curves, coloured, settings), isSearch && bestChart(sweep, settings)),
      ],
      sweep.objectives?.length > 1 && paretoChart(sweep),
      trialsCards(sweep, names, coloured, `${row.averages ? "mean" : (sweep.objective.value ?? "best")} ${sweep.objective.metric}`),
      isSearch && importance && h("div", { class: "pair" }, parameterChart(sweep, names, settings), importanceCard(importance)),
      aboutCard(sweep),
    ];
  }

  const isLive = () => [sweep, ...(sweep.step?.followers ?? [])].some(({ state }) => ["running", "paused"].includes(state));
  return { title: () => sweep.sweep, load, loadMore, view, isLive, state: () => stateOf(sweep) };
}
