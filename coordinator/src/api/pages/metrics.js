// The metrics of runs and trials, as numbers and charts.

import { chart } from "./chart.js";
import { choices, h } from "./dom.js";
import { bytes, count, distinct, number } from "./format.js";
import { card, empty, firstOf, fold, searchField, select, tiles, toggle } from "./parts.js";
import { address, call } from "./requests.js";
import { BAND_NOTE, averagesSeeds, meanLines, seedKey, seedsToggle } from "./seeds.js";
import { COLOURS, byInterest, colour, grouped, isSystem, isTechnical, likelyGoal, smooth, trainingClock } from "./series.js";
import { grid } from "./table.js";

const CHARTS_SHOWN = 12;
const NUMBERS_SHOWN = 24;
const DASHES = [undefined, [5, 4], [1.5, 3], [9, 3, 2, 3]];

/** The curves of { run } or { trial }, by key: { steps, epochs, times, values, count }. The query may also have `key` and `points`. */
export async function readCurves(query) {
  const curves = Object.entries(await call(address("/v1/curves", query)));
  return new Map(curves.map(([key, curve]) => [key, { ...curve, values: curve.values.map(Number) }]));
}

/** The settings of all charts of a page. Epochs are the first choice only if they tell the points of each curve apart. */
export function chartSettings(curves) {
  const drawn = curves.filter((curve) => curve.values.length > 0);
  const hasEpochs = drawn.every(({ epochs }) => epochs.length > 0) && drawn.some(({ epochs }) => epochs.at(-1) > 0);
  const needsSteps = drawn.some(({ epochs }) => epochs.some((epoch, i) => epoch === epochs[i + 1]));
  const axes = [...(hasEpochs ? ["epoch"] : []), "step", "time"];
  return {
    axes,
    by: axes.find((axis) => axis === choices.get("by")) ?? (needsSteps ? "step" : axes[0]),
    smoothing: Math.min(0.99, Math.max(0, Number(choices.get("smooth")) || 0)),
    log: choices.get("log") === "1",
    typical: choices.get("outliers") !== "1",
  };
}

export function chartControls({ axes, by, smoothing }) {
  const onchange = (event) => choices.set({ smooth: Number(event.target.value) || null });
  return [
    select("x axis", "by", axes, by),
    h("label", {}, "Smoothing", h("input", { type: "range", min: 0, max: 0.95, step: 0.05, value: smoothing, onchange })),
    toggle("Log scale", "log"),
    toggle("Outliers", "outliers"),
  ];
}

/** Converts lines whose x values are seconds to a unit that suits them, and returns its name. */
export function convertTime(series) {
  const longest = series.reduce((most, one) => Math.max(most, one.x.at(-1) ?? 0), 0);
  const [name, seconds] = longest > 3 * 3600 ? ["hour", 3600] : longest > 300 ? ["minute", 60] : ["second", 1];
  for (const one of series) one.x = one.x.map((value) => value / seconds);
  return name;
}

/** The points of a line with ascending x values. Of points with the same x, the last one counts. */
export function line(xs, ys, smoothing) {
  const order = [...xs.keys()].sort((a, b) => xs[a] - xs[b]).filter((at, i, all) => xs[at] !== xs[all[i + 1]]);
  const y = order.map((at) => ys[at]);
  return { x: order.map((at) => xs[at]), y: smoothing > 0 ? smooth(y, smoothing) : y };
}

/** The time of the first point of a run. */
const start = (curves) => [...curves.values()].reduce((first, curve) => Math.min(first, curve.times[0] ?? first), Infinity);

/** The points of a curve after which a trial has trained with another plan. */
function stageMarks({ stages = [], curves }, key, by) {
  const curve = by !== "time" && curves.get(key);
  const found = curve ? stages.slice(1).map((stage) => curve.steps.findLastIndex((step) => step <= stage.from_step)) : [];
  const marked = found.filter((at) => at >= 0);
  if (marked.length === 0) return [];
  const [x, y] = [by === "step" ? curve.steps : curve.epochs, curve.values].map((all) => marked.map((at) => all[at]));
  return [{ name: "new stage", names: marked.map(() => "new stage"), x, y, points: true, colour: colour(COLOURS - 1) }];
}

/** One metric of some runs: [{ id, name, href, curves }]. A single run has a colour for each key, and several have one for each run. */
function metricChart({ title, keys }, runs, settings) {
  // The steps of system metrics are not those of the training.
  const by = isSystem(keys[0]) ? "time" : settings.by;
  const seriesOf = (run, index) => {
    const clock = trainingClock(run);
    const first = by === "time" && clock(start(run.curves));
    return keys
      .filter((key) => run.curves.has(key))
      .map((key) => {
        const { steps, epochs, times, values } = run.curves.get(key);
        const points = line(
          { step: steps, epoch: epochs, time: first !== false && times.map((time) => (clock(time) - first) / 1000) }[by],
          values,
          settings.smoothing,
        );
        const at = keys.indexOf(key);
        if (!settings.compares) return { ...points, name: key, colour: colour(at), value: `last ${formatOf(key)(values.at(-1))}` };
        // When the colours are used up, lines differ by their dashes.
        const dash = DASHES[(at + keys.length * Math.floor(index / COLOURS)) % DASHES.length];
        const name = keys.length > 1 ? `${run.name} ${key}` : run.name;
        const style = { colour: colour(index), dash, pale: at > 0 };
        return { ...points, ...style, name, label: run.name, group: run.id, href: run.href, seedKey: seedKey(run) + key };
      });
  };
  const lines = runs.flatMap(seriesOf);
  const series = settings.compares && averagesSeeds() ? meanLines(lines) : [...lines, ...stageMarks(runs[0], keys[0], by)];
  const isThinned = runs.some((run) => keys.some((key) => run.curves.get(key)?.count > run.curves.get(key)?.values.length));
  const notes = [
    settings.compares && keys.length > 1 && keys.map((key, at) => `${["solid", "dashed", "dotted"][at] ?? "other"}: ${key}`).join(", "),
    series.some((one) => one.band) && BAND_NOTE,
    isThinned && "thinned out, with all peaks",
  ];
  return chart(title, series, {
    x: by === "time" ? convertTime(series) : by,
    y: keys.join(" and "),
    log: settings.log,
    typical: settings.typical && !isTechnical(keys[0]),
    fitsEach: !settings.compares,
    goal: likelyGoal(keys[0]),
    note: notes.filter(Boolean).join("; "),
  });
}

const formatOf = (key) => (key.endsWith("_bytes") ? bytes : number);

function chartGrid(name, groups, runs, settings) {
  const [shown, more] = firstOf(name, groups, CHARTS_SHOWN);
  return [
    h(
      "div",
      { class: "charts" },
      shown.map((group) => metricChart(group, runs, settings)),
    ),
    more,
  ];
}

/**
 * The metrics of runs: [{ id, name, href, curves }]. With `compares`, each run has its colour; otherwise there is one run, and its single
 * values are shown as numbers. Technical metrics are folded.
 */
export function metricsView(runs, { objective, compares } = {}) {
  const all = distinct(runs.flatMap((run) => [...run.curves.keys()])).filter((key) => !isSystem(key));
  if (all.length === 0) return empty("No metrics have been logged.");
  const filter = choices.get("metrics", "").toLowerCase();
  const keys = all.filter((key) => key.toLowerCase().includes(filter));
  const isCurve = (key) => runs.some((run) => run.curves.get(key)?.values.length > 1);
  const curves = runs.flatMap((run) => all.flatMap((key) => run.curves.get(key) ?? []));
  const settings = { ...chartSettings(curves), compares };
  const hasSeeds = compares && distinct(runs.map(seedKey)).length < runs.length;
  const groups = grouped(keys.filter(isCurve), objective);
  const isFolded = (group) => filter === "" && !group.keys.includes(objective) && isTechnical(group.keys[0]);
  const [main, folded] = [groups.filter((group) => !isFolded(group)), groups.filter(isFolded)];
  const [singles, moreSingles] = firstOf(
    "numbers",
    compares
      ? []
      : byInterest(
          keys.filter((key) => !isCurve(key)),
          objective,
        ),
    NUMBERS_SHOWN,
  );
  const tile = (key) => {
    const [value] = runs[0].curves.get(key).values;
    return [key, h("span", { title: String(value), class: !Number.isFinite(value) && "bad" }, number(value))];
  };
  const field = (all.length > CHARTS_SHOWN || filter !== "") && searchField(`Filter ${count(all.length, "metric")}`, "metrics");
  return [
    singles.length > 0 && tiles(singles.map(tile)),
    moreSingles,
    (field || groups.length > 0) && h("div", { class: "tools" }, field, groups.length > 0 && [chartControls(settings), hasSeeds && seedsToggle()]),
    keys.length === 0 && empty("No metric has that in its name."),
    compares && keys.length > 0 && groups.length === 0 && empty("These metrics have single values, so there are no curves."),
    main.length > 0 && chartGrid("charts", main, runs, settings),
    folded.length > 0 && fold("technical", `Technical metrics (${folded.length})`, () => chartGrid("technical", folded, runs, settings)),
  ];
}

/** The use of processors, memory and GPUs. `usage`: mean and peak by key, if the coordinator has calculated them. */
export function resourcesView(curves, usage = {}) {
  // The facts of a trial have the sums of `system.time.*`, whose means would say nothing.
  const keys = [...curves.keys()].filter((key) => isSystem(key) && !key.startsWith("system.time."));
  if (keys.length === 0) return null;
  const row = (key) => {
    const values = curves.get(key).values.filter(Number.isFinite);
    return { key, mean: values.reduce((a, b) => a + b, 0) / values.length, peak: Math.max(...values), ...usage[key] };
  };
  const amount = (name, field) => ({ name, class: "number", get: (one) => formatOf(one.key)(Number(one[field].toPrecision(4))) });
  const columns = [{ name: "Resource", get: (one) => one.key.slice("system.".length) }, amount("Mean", "mean"), amount("Peak", "peak")];
  const groups = keys.map((key) => ({ title: key, keys: [key] }));
  return [
    card("Resources", grid("Resources", columns, keys.map(row))),
    fold("resources", "Resources over time", () => chartGrid("resources", groups, [{ curves }], chartSettings([]))),
  ];
}
