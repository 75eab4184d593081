// The list of experiments, and the page of one: its runs and trials in a table, beside the curves of the ticked ones.

import { act, choices, h, redraw, reload } from "./dom.js";
import { runFilter } from "./filter.js";
import { byName, count, distinct } from "./format.js";
import { metricsView } from "./metrics.js";
import { button, card, checkbox, empty, experimentLink, form, heading, link, problem, quiet, searchBox, sweepLink, toggle } from "./parts.js";
import { MLFLOW, Refused, address, call, escaped, orNull } from "./requests.js";
import {
  RUN_COLUMNS,
  childrenFilter,
  choose,
  chosenIds,
  commandColumns,
  compareButton,
  curveReader,
  keyColumn,
  readRun,
  readRuns,
  runName,
  search,
  tickColumn,
} from "./runs.js";
import { byInterest, isTechnical } from "./series.js";
import { PAGE_ROWS, chosenOrder, chosenPage, grid, pager, table, timeColumn } from "./table.js";
import { comparisonCard, readComparison } from "./variants.js";

/** Without ticks, the charts show this many runs from the top of the table. */
const PLOTTED = 5;
/** Number of metrics and parameters that are columns unless the user chooses. */
const DEFAULT_COLUMNS = { metrics: 3, params: 5 };
const KEYS_LISTED = 200;

export const loggingHelp = () => `export MLFLOW_TRACKING_URI=${location.origin}\nexport MLFLOW_TRACKING_TOKEN=TOKEN`;

export function experimentsPage() {
  let experiments;
  const columns = [
    { name: "Experiment", class: "name", get: (one) => one.name, show: (one) => experimentLink(one.id, one.name) },
    { name: "Runs", get: (one) => one.runs, descends: true },
    { name: "Running", get: (one) => one.running || null, descends: true },
    { name: "Failed", get: (one) => one.failed || null, descends: true },
    timeColumn("Newest run", (one) => one.newest, { descends: true }),
  ];
  return {
    title: () => "Experiments",
    load: async () => (experiments = await call("/v1/experiments")),
    isLive: () => true,
    view: () => [
      heading("Experiments"),
      h("div", { class: "card" }, table("Experiments", columns, experiments, { sort: "-Newest run", key: (one) => one.id })),
      card("Log from a program", [h("p", {}, "Set these variables for MLflow's client:"), h("pre", {}, loggingHelp())]),
    ],
  };
}

const order = () => chosenOrder("sort", "-start_time", (sort) => search({ sort }));

/** The order in the syntax of MLflow. */
function orderText() {
  const { id, isDescending } = order();
  return `${id.replace(/^(\w+)\.(.+)$/s, "$1.`$2`")} ${isDescending ? "DESC" : "ASC"}`;
}

/** The metrics of these runs, the most interesting first, and the parameters in which they differ, the `important` ones first. */
function defaultColumns(runs, objective, important) {
  const keysOf = (kind) => distinct(runs.flatMap((run) => [...run[kind].keys()]));
  const metrics = byInterest(keysOf("metrics"), objective).filter((key) => key === objective || !isTechnical(key));
  // A parameter that only some kinds of models have is no difference, but a parent is.
  const valuesOf = (key) => runs.map((run) => run.params.get(key)).filter((value) => value !== undefined || key === "parent");
  const differing = keysOf("params").filter((key) => distinct(valuesOf(key)).length > 1);
  // A list such as model.hidden only repeats its searched entries.
  const params = differing.filter((key) => !differing.some((other) => other.startsWith(`${key}[`)));
  // If nothing differs, logged runs show their parameters. Trials would show arbitrary settings.
  const logged = distinct(runs.filter((run) => !run.tags.has("bonfire.trial")).flatMap((run) => [...run.params.keys()]));
  const ids = (kind, keys) => keys.slice(0, DEFAULT_COLUMNS[kind]).map((key) => `${kind}.${key}`);
  const sorted = [...important.filter((key) => params.includes(key)), ...(params.length > 0 ? params : logged).sort(byName)];
  return [...ids("metrics", metrics), ...ids("params", distinct(sorted))];
}

function filterForm() {
  const field = searchBox("Filter runs", {
    name: "filter",
    value: choices.get("filter", ""),
    placeholder: "resnet since yesterday and metrics.loss < 0.1",
    spellcheck: "false",
    oninput: (event) => event.target.value === "" && search({ filter: null }),
  });
  return form(field, "Filter", ({ elements }) => search({ filter: elements.filter.value.trim() }), { role: "search" });
}

/** Returns a function that shows a menu of all columns. Their names are read when it is opened. */
function columnMenu(path) {
  let [keys, wanted] = [null, ""];
  const ontoggle = (event) => event.target.open && act(async () => (keys = await call(`${path}/keys`)));
  const oninput = (event) => {
    wanted = event.target.value.toLowerCase();
    redraw();
  };
  return (shown) => {
    const entry = (kind, key) => {
      const id = `${kind}.${key}`;
      const ids = shown.includes(id) ? shown.filter((other) => other !== id) : [...shown, id];
      return checkbox(key, shown.includes(id), () => choices.set({ column: ids.length > 0 ? ids : "none" }));
    };
    const group = ([kind, title]) => {
      const found = keys[kind].filter((key) => key.toLowerCase().includes(wanted));
      const more = found.length > KEYS_LISTED && quiet(`and ${found.length - KEYS_LISTED} more; search for them`);
      return (
        found.length > 0 &&
        h(
          "fieldset",
          {},
          h("legend", {}, title),
          found.slice(0, KEYS_LISTED).map((key) => entry(kind, key)),
          more,
        )
      );
    };
    const groups = keys ? Object.entries({ metrics: "Metrics", params: "Parameters", tags: "Tags" }).map(group) : quiet("Loading…");
    const field = searchBox("Search columns", { oninput });
    return h("details", { class: "menu", ontoggle }, h("summary", { class: "button" }, "Columns"), h("div", {}, field, groups));
  };
}

/** The column of names, with buttons that show the children of a run. */
function nameColumn(plotted, isGrouped) {
  const show = (run) => {
    const isOpen = choices.all("parent").includes(run.id);
    const onclick = () => {
      choices.toggle("parent", run.id);
      reload();
    };
    const attributes = { class: "small expander", "aria-expanded": String(isOpen), "aria-label": `Children of ${run.name}` };
    const expander = isGrouped && run.children > 0 && button(run.children, onclick, attributes);
    const rest = isGrouped && isOpen && run.children > PAGE_ROWS && link(address("", { filter: childrenFilter(run) }), "all children");
    return h("span", { class: "nested", style: { "--depth": run.depth } }, runName(run, plotted), expander, rest);
  };
  return { ...RUN_COLUMNS.name, show };
}

export function experimentPage(id) {
  let experiment, objective, refusal, comparison;
  let [rows, total, plotted, isGrouped] = [[], 0, null, false];
  /** The default columns come from the newest runs, so that they are the same for each filter, order and page. */
  let [newest, important] = [[], null];
  const newestSweep = () => newest.find((run) => run.trial)?.tags.get("bonfire.sweep");
  const withCurves = curveReader();
  const menu = columnMenu(`/v1/experiments/${escaped(id)}`);
  const showsDeleted = () => choices.get("deleted") === "1";

  /** Puts the children of opened runs below them. */
  async function withChildren(runs, query, ancestors = []) {
    const family = async (run) => {
      const row = { ...run, depth: ancestors.length };
      if (!query.grouped || run.children === 0 || !choices.all("parent").includes(run.id) || ancestors.includes(run.id)) return row;
      const children = await readRuns({ ...query, grouped: false, filter: childrenFilter(run) });
      return [row, ...(await withChildren(children.runs, query, [...ancestors, run.id]))];
    };
    return (await Promise.all(runs.map(family))).flat();
  }

  async function readRows() {
    const filter = runFilter(choices.get("filter", ""));
    // A filter also finds children whose parents it does not find, so its result is not grouped.
    const query = { experiment: id, filter, order: orderText(), deleted: showsDeleted(), grouped: choices.get("group") === "1" && !filter };
    const page = await readRuns({ ...query, offset: (chosenPage("page") - 1) * PAGE_ROWS });
    if (page.runs.length === 0 && chosenPage("page") > 1) return search({ page: Math.ceil(page.total / PAGE_ROWS) });
    [rows, total, isGrouped] = [await withChildren(page.runs, query), page.total, query.grouped];
    const isNewest = !filter && !query.deleted && !query.grouped && !choices.get("sort") && chosenPage("page") === 1;
    if (isNewest || newest.length === 0) newest = isNewest ? rows : (await readRuns({ experiment: id })).runs;
    if (newestSweep()) objective ??= (await orNull(call(`/v1/sweeps/${escaped(newestSweep())}/summary`)))?.objective;
  }

  async function load() {
    const readExperiment = async () => ({ experiment } = await call(address(`${MLFLOW}/experiments/get`, { experiment_id: id })));
    const reading = readExperiment();
    try {
      await Promise.all([reading, readRows()]);
      refusal = null;
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      await reading;
      [rows, total, refusal] = [[], 0, error.message];
    }
    // Without trials, the name of the experiment might be taken for the start of a sweep's name.
    if (objective) comparison = await readComparison(experiment.name);
  }

  async function loadMore() {
    const ticked = await Promise.all(chosenIds().map((one) => rows.find((run) => run.id === one) ?? orNull(readRun(one))));
    plotted = await withCurves(ticked.length > 0 ? ticked.filter(Boolean) : rows.filter((run) => run.metrics.size > 0).slice(0, PLOTTED));
    if (important || !objective) return;
    // The coordinator refuses this for a sweep with few results.
    const found = await call(`/v1/sweeps/${escaped(newestSweep())}/importance`).catch(() => []);
    important = found.toSorted((a, b) => b.importance - a.importance).map((one) => one.parameter);
  }

  function runsTable(shown) {
    if (refusal) return problem(refusal);
    if (rows.length === 0) {
      if (choices.get("filter")) return empty("No run matches the filter.");
      return showsDeleted() ? empty("No run is deleted.") : empty("There are no runs yet. Log one with MLflow's client:", loggingHelp());
    }
    const keyColumns = shown.map((one) => keyColumn(one, rows));
    const ofObjective = keyColumns.find((column) => column.id === `metrics.${objective?.metric}`);
    if (ofObjective) ofObjective.descends = objective.goal === "maximize";
    const { state, started, duration } = RUN_COLUMNS;
    const columns = [
      tickColumn(rows),
      nameColumn(
        plotted?.map((run) => run.id),
        isGrouped,
      ),
      state,
      started,
      duration,
      ...keyColumns,
      ...commandColumns(rows, (run) => run.tags.get("bonfire.command")).filter((column) => !shown.includes(column.id)),
    ];
    const chosen = chosenIds();
    return [
      grid("Runs", columns, rows, { key: (run) => run.id, order: order(), isChosen: (run) => chosen.includes(run.id) }),
      pager(chosenPage("page"), total, (page) => search({ page })),
    ];
  }

  function deleteButton() {
    const ids = chosenIds();
    const verb = showsDeleted() ? "restore" : "delete";
    const change = async () => {
      if (verb === "delete" && !confirm(`Delete ${count(ids.length, "run")}? Deleted runs can be restored.`)) return;
      await Promise.all(ids.map((run_id) => call(`${MLFLOW}/runs/${verb}`, { run_id })));
      choose([]);
    };
    const isAllowed = (one) => [...rows, ...(plotted ?? [])].find((run) => run.id === one)?.mayChange;
    return ids.length > 0 && ids.every(isAllowed) && button(showsDeleted() ? "Restore" : "Delete", () => act(change));
  }

  function view() {
    // The column by which the rows are sorted is always shown.
    const ids = choices.all("column").length > 0 ? choices.all("column") : defaultColumns(newest.length > 0 ? newest : rows, objective?.metric, important ?? []);
    const shown = distinct([...ids, order().id]).filter((one) => keyColumn(one));
    const sweeps = distinct(rows.filter((run) => run.trial).map((run) => run.tags.get("bonfire.sweep"))).slice(0, 3);
    const amount = h("span", { class: "quiet", role: "status" }, count(total, isGrouped ? "top-level run" : "run"));
    const tools = [
      filterForm(),
      menu(shown),
      toggle("Group by parent", "group", { page: null }),
      toggle("Deleted", "deleted", { page: null, run: null }),
    ];
    const about =
      chosenIds().length > 0
        ? count(chosenIds().length, "ticked run")
        : `First ${count(plotted?.length ?? 0, "run")}; tick others to see them`;
    const curves = plotted?.length > 0 && [
      h("div", { class: "head" }, h("h2", {}, "Curves"), quiet(about)),
      metricsView(plotted, { objective: objective?.metric, compares: true }),
    ];
    return [
      heading(experiment.name, {
        above: [link("/experiments", "Experiments")],
        beside: [amount, sweeps.map((sweep) => quiet("sweep ", sweepLink(sweep)))],
        actions: [deleteButton(), compareButton()],
      }),
      comparison && comparisonCard(comparison),
      h(
        "div",
        { class: "split" },
        h("div", { class: "card" }, h("div", { class: "tools" }, tools), runsTable(shown)),
        h("section", { class: "stack", "aria-label": "Curves" }, curves),
      ),
    ];
  }

  return { title: () => experiment.name, load, loadMore, view, isLive: () => true };
}
