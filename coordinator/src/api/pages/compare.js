// Compares runs and trials side by side: their metrics, the parameters in which they differ, and their curves.

import { choices, h, reload } from "./dom.js";
import { byName, count, distinct, duration, number } from "./format.js";
import { metricsView } from "./metrics.js";
import { card, empty, firstOf, heading, link, problem, select, toggle, when } from "./parts.js";
import { address, call, orNull, quoted } from "./requests.js";
import { RUN_COLUMNS, chosenIds, curveReader, readRun, readRuns, runName, runSeconds, runState, tickColumn } from "./runs.js";
import { byInterest, isSystem, likelyGoal } from "./series.js";
import { chosenPage, grid, pager } from "./table.js";

const METRICS_SHOWN = 30;
const CANDIDATES = 20;
const ALL = "all";

function metricRow(runs, key) {
  const values = runs.map((run) => run.metrics.get(key));
  const finite = values.filter(Number.isFinite);
  const best = distinct(finite).length > 1 && { minimize: Math.min, maximize: Math.max }[likelyGoal(key)]?.(...finite);
  const cell = (value) => {
    if (value === undefined) return null;
    const mark = value === best && h("span", { class: "badge good" }, likelyGoal(key) === "minimize" ? "lowest" : "highest");
    return [h("span", { title: String(value), class: !Number.isFinite(value) && "bad" }, number(value)), mark];
  };
  return [key, values.map(cell)];
}

/** A table with a column for each run. */
function sideBySide(runs) {
  const keysOf = (kind) => distinct(runs.flatMap((run) => [...run[kind].keys()]));
  const differs = (key) => distinct(runs.map((run) => run.params.get(key))).length > 1;
  const showsEqual = choices.get("equal") === "1" || runs.length === 1;
  const params = keysOf("params").sort(byName);
  const [metrics, more] = firstOf("values", byInterest(keysOf("metrics").filter((key) => !isSystem(key))), METRICS_SHOWN);
  const row = ([name, cells], isMarked) =>
    h(
      "tr",
      { key: name, class: isMarked === true && "chosen" },
      h("th", { scope: "row" }, name),
      cells.map((cell) => h("td", {}, cell)),
    );
  const group = (title, rows) => h("tbody", {}, h("tr", {}, h("th", { scope: "rowgroup", colspan: runs.length + 1 }, title)), rows);
  const parameterRow = (key) => row([key, runs.map((run) => run.params.get(key))], showsEqual && differs(key));
  const ids = runs.map((run) => run.id);
  const head = (run) => h("th", { key: run.id, scope: "col" }, h("span", { class: "nested" }, tickColumn().show(run), runName(run, ids)));
  const about = [
    ["State", runs.map(runState)],
    ["Started", runs.map((run) => when(run.started))],
    ["Duration", runs.map((run) => runSeconds(run) !== null && duration(runSeconds(run)))],
  ];
  const different = params.filter(differs);
  const content = [
    h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Run"), runs.map(head))),
    h("tbody", {}, about.map(row)),
    metrics.length > 0 &&
      group(
        "Metrics",
        metrics.map((key) => row(metricRow(runs, key))),
      ),
    params.length > 0 &&
      group(
        showsEqual ? "Parameters" : `Parameters that differ (${different.length} of ${params.length})`,
        (showsEqual ? params : different).map(parameterRow),
      ),
  ];
  const label = "Runs side by side";
  return [
    h(
      "div",
      { class: "scroll", role: "region", "aria-label": label, tabindex: 0 },
      h("table", { class: "sides", "aria-label": label }, content),
    ),
    more,
  ];
}

export function comparePage() {
  let runs, missing, experiments, experiment, candidates;
  let plotted = null;
  const withCurves = curveReader();

  async function load() {
    const ids = chosenIds();
    const found = await Promise.all(ids.map((id) => orNull(readRun(id))));
    experiments = await call("/v1/experiments");
    [runs, missing] = [found.filter(Boolean), ids.filter((_, index) => !found[index])];
    // The list of runs to add begins with the experiment of the first run, and stays there.
    const chosen = choices.get("experiment", experiment ?? experiments.find((one) => one.id === runs[0]?.experiment)?.name);
    const listed = experiments.find((one) => one.name === chosen);
    experiment = listed?.name ?? ALL;
    const name = choices.get("name");
    const query = { experiment: listed?.id, filter: name && `run_name ILIKE ${quoted(`%${name}%`)}`, limit: CANDIDATES };
    candidates = await readRuns({ ...query, offset: (chosenPage("page") - 1) * CANDIDATES });
    if (candidates.runs.length === 0 && chosenPage("page") > 1) search({});
  }

  function search(changes) {
    choices.set({ page: null, ...changes });
    reload();
  }

  function candidatesCard() {
    const oninput = (event) => search({ name: event.target.value });
    const field = h("input", {
      type: "search",
      placeholder: "Search by name",
      "aria-label": "Search by name",
      value: choices.get("name", ""),
      oninput,
    });
    const ids = chosenIds();
    const columns = [tickColumn(), RUN_COLUMNS.name, RUN_COLUMNS.started];
    return card("Add runs", [
      h(
        "div",
        { class: "tools" },
        select("Experiment", "experiment", distinct([ALL, ...experiments.map((one) => one.name)]), experiment),
        field,
      ),
      candidates.total === 0
        ? empty("No run was found.")
        : grid("Runs", columns, candidates.runs, { key: (run) => run.id, isChosen: (run) => ids.includes(run.id) }),
      pager(chosenPage("page"), candidates.total, (page) => search({ page }), CANDIDATES),
    ]);
  }

  function view() {
    const home = experiments.find((one) => runs.length > 0 && runs.every((run) => run.experiment === one.id));
    const above = home && [link("/experiments", "Experiments"), link(address(`/experiments/${home.id}`, { run: chosenIds() }), home.name)];
    const main = [
      problem(missing.length > 0 && `There is no run ${missing.join(", ")}.`),
      runs.length === 0 && h("div", { class: "card" }, empty("Tick runs or trials to see them side by side.")),
      runs.length > 0 && card(count(runs.length, "run"), sideBySide(runs), runs.length > 1 && toggle("Equal parameters", "equal")),
      plotted?.length > 0 && metricsView(plotted, { compares: true }),
    ];
    return [heading("Compare", { above }), h("div", { class: "with-side" }, h("div", { class: "stack" }, main), candidatesCard())];
  }

  return {
    title: () => "Compare",
    load,
    loadMore: async () => (plotted = await withCurves(runs)),
    view,
    isLive: () => runs.some((run) => run.state === "running"),
  };
}
