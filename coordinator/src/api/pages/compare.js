// Compares runs and trials side by side: their metrics, what differs in their inputs and their code, and their curves.

import { choices, h } from "./dom.js";
import { byName, count, distinct, number } from "./format.js";
import { metricsView } from "./metrics.js";
import { card, empty, firstOf, heading, link, problem, searchBox, select, toggle, trialPath, when } from "./parts.js";
import { GROUPS, codeCard, withProvenance } from "./provenance.js";
import { address, call, escaped, orNull, quoted } from "./requests.js";
import { RUN_COLUMNS, chosenIds, curveReader, readRun, readRuns, runDuration, runName, runState, search, tickColumn, valueKind } from "./runs.js";
import { byInterest, extent, isSystem, likelyGoal } from "./series.js";
import { chosenPage, grid, pager } from "./table.js";

const METRICS_SHOWN = 30;
const CANDIDATES = 20;
const ALL = "all";

/** The "last", "best" or "mean" value of a metric. A run has only one of them, and its curve has all peaks. */
function valueOf(run, kind, key, goal) {
  const result = run.provenance.results?.[`${kind} ${key}`];
  const hasOtherGoal = kind === "best" && run.objective?.goal !== goal;
  if (result !== undefined && !hasOtherGoal) return Number(result.replace("inf", "Infinity"));
  if (kind === "best") return extent(run.curves?.get(key)?.values ?? [])?.[goal === "maximize" ? 1 : 0];
  return valueKind(run, key) === kind ? run.metrics.get(key) : undefined;
}

function metricRow(runs, kind, key) {
  const goal = runs.find((run) => run.objective?.metric === key)?.objective.goal ?? likelyGoal(key);
  const values = runs.map((run) => valueOf(run, kind, key, goal));
  const finite = values.filter(Number.isFinite);
  const best = distinct(finite).length > 1 && { minimize: Math.min, maximize: Math.max }[goal]?.(...finite);
  const cell = (value) => {
    if (value === undefined) return null;
    const mark = value === best && h("span", { class: "badge good" }, goal === "minimize" ? "lowest" : "highest");
    return [h("span", { title: String(value), class: !Number.isFinite(value) && "bad" }, number(value)), mark];
  };
  return values.some((value) => value !== undefined) ? [[`${kind} ${key}`, values.map(cell)]] : [];
}

/** The facts of a group as [name, values], and whether they differ. Runs that cannot have the group are not compared. */
function factRows(runs, group) {
  const isKnown = ({ provenance: all }) => all[group] && !(group === "variables" && all.hidden);
  const facts = runs.map((run) => (group === "params" ? run.params : isKnown(run) && new Map(Object.entries(run.provenance[group]))));
  const known = facts.filter(Boolean);
  // The run of a built-in model has its settings and its dataset as parameters.
  const isParameter = (key) => runs.every((run, index) => !facts[index] || !facts[index].has(key) || run.params.has(key));
  return distinct(known.flatMap((one) => [...one.keys()]))
    .filter((key) => !(["settings", "data"].includes(group) && isParameter(key)))
    .sort(byName)
    .map((key) => [[key, facts.map((one) => one && one.get(key))], distinct(known.map((one) => one.get(key))).length > 1]);
}

/** A table with a column for each run. */
function sideBySide(runs) {
  const showsEqual = choices.get("equal") === "1" || runs.length === 1;
  const keys = distinct(runs.flatMap((run) => [...run.metrics.keys(), ...(run.curves?.keys() ?? [])])).filter((key) => !isSystem(key));
  const [metrics, more] = firstOf("values", byInterest(keys, runs[0].objective?.metric), METRICS_SHOWN);
  const kindsOf = (key) => distinct([...runs.map((run) => valueKind(run, key)), "last"]).sort(byName);
  const row = ([name, cells], isMarked) =>
    h(
      "tr",
      { key: name, class: isMarked === true && "chosen" },
      h("th", { scope: "row" }, name),
      cells.map((cell) => h("td", {}, cell)),
    );
  const group = (title, rows) => h("tbody", {}, h("tr", {}, h("th", { scope: "rowgroup", colspan: runs.length + 1 }, title)), rows);
  const factGroup = ([name, title]) => {
    const all = factRows(runs, name);
    const shown = all.filter(([, differs]) => differs || showsEqual);
    const rows = shown.map(([cells, differs]) => row(cells, showsEqual && differs));
    const view = all.length > 0 && group(showsEqual ? title : `${title} (${shown.length} of ${all.length} different)`, rows);
    return { view, isFirst: !showsEqual && shown.length > 0 };
  };
  const groups = Object.entries({ params: "Parameters", ...GROUPS }).map(factGroup);
  const ids = runs.map((run) => run.id);
  const head = (run) => h("th", { key: run.id, scope: "col" }, h("span", { class: "nested" }, tickColumn().show(run), runName(run, ids)));
  const about = [
    ["State", runs.map(runState)],
    ["Started", runs.map((run) => when(run.started))],
    ["Duration", runs.map(runDuration)],
  ];
  const content = [
    h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Run"), runs.map(head))),
    h("tbody", {}, about.map(row)),
    groups.map(({ view, isFirst }) => isFirst && view),
    metrics.length > 0 &&
      group(
        "Metrics",
        metrics.flatMap((key) => kindsOf(key).flatMap((kind) => metricRow(runs, kind, key))).map(row),
      ),
    groups.map(({ view, isFirst }) => !isFirst && view),
  ];
  const label = "Runs side by side";
  return [
    h(
      "div",
      { class: "scroll whole", role: "region", "aria-label": label, tabindex: 0 },
      h("table", { class: "sides", "aria-label": label }, content),
    ),
    more,
  ];
}

export function comparePage() {
  let runs, missing, experiments, experiment, candidates;
  let [plotted, diff] = [null, null];
  const objectives = new Map(); // by the sweep
  const withCurves = curveReader();

  async function read(id) {
    const run = await orNull(readRun(id));
    const sweep = run?.trial?.split("/")[0];
    if (sweep && !objectives.has(sweep)) objectives.set(sweep, (await orNull(call(`/v1/sweeps/${escaped(sweep)}/summary`)))?.objective);
    return run && { ...(await withProvenance(run)), objective: objectives.get(sweep) };
  }

  const withFiles = () => runs.map((run) => run.provenance).filter((one) => one.source.files);

  /** The code of the first trial is compared with that of a chosen one, or else of the first one with other files. */
  async function loadMore() {
    plotted = await withCurves(runs);
    const [from, ...others] = withFiles();
    const to = others.find((one) => one.trial === choices.get("code")) ?? others.find((one) => one.source.files !== from.source.files) ?? others[0];
    const version = to && JSON.stringify([from, to].map((one) => [one.trial, one.source.files]));
    if (diff?.version === version) return;
    diff = to && { version, from: from.trial, to: to.trial, ...(await call(address(`/v1${trialPath(from.trial)}/diff`, { to: to.trial }))) };
  }

  async function load() {
    const ids = chosenIds();
    const found = await Promise.all(ids.map(read));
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

  function candidatesCard() {
    const oninput = (event) => search({ name: event.target.value });
    const field = searchBox("Search by name", { value: choices.get("name", ""), oninput });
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
    const drawn = runs.map((run) => ({ ...run, curves: plotted?.find((one) => one.id === run.id)?.curves }));
    const [, ...others] = withFiles().map((one) => one.trial);
    const main = [
      problem(missing.length > 0 && `There is no run ${missing.join(", ")}.`),
      runs.length === 0 && h("div", { class: "card" }, empty("Tick runs or trials to see them side by side.")),
      runs.length > 0 && card(count(runs.length, "run"), sideBySide(drawn), runs.length > 1 && toggle("Equal values", "equal")),
      plotted?.length > 0 && metricsView(plotted, { compares: true }),
      diff && codeCard(diff, others.length > 1 && select("Compare with", "code", others, diff.to)),
    ];
    return [heading("Compare", { above }), h("div", { class: "with-side" }, h("div", { class: "stack" }, main), candidatesCard())];
  }

  return {
    title: () => "Compare",
    load,
    loadMore,
    view,
    isLive: () => runs.some((run) => run.state === "running"),
  };
}
