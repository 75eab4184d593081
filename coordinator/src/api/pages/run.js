// The page of a run, and the parts that trials have, too: logged models, datasets and related runs.

import { maySubmit } from "./caller.js";
import { act, h } from "./dom.js";
import { fileCards, fileList } from "./files.js";
import { count, distinct, number } from "./format.js";
import { metricsView, resourcesView } from "./metrics.js";
import { notesCard } from "./notes.js";
import { badge, button, card, experimentLink, facts, fold, form, heading, link, modelLink, problem, quiet, tag, trialLink, when } from "./parts.js";
import { MLFLOW, address, call, escaped, orNull, searchAll } from "./requests.js";
import { RUN_COLUMNS, childrenFilter, curvesOf, keyColumn, pairs, readRun, readRuns, runDuration, runState } from "./runs.js";
import { byInterest } from "./series.js";
import { grid } from "./table.js";

const CHILDREN_SHOWN = 20;
/** The files of only so many models are listed, since each needs a request. */
const MODELS_WITH_FILES = 10;

/** The models that a client of MLflow 2 has logged. They are folders of the run. */
function olderModels(run) {
  try {
    const paths = distinct(JSON.parse(run.tags.get("mlflow.log-model.history") ?? "[]").map((one) => String(one.artifact_path)));
    return paths.map((path) => ({ name: path, source: `mlflow-artifacts:/${run.experiment}/${run.id}/artifacts/${path}`, metrics: [] }));
  } catch {
    return []; // a program has written something else into the tag
  }
}

/** The models of a run, newest first: [{ name, source, location?, status?, metrics, files? }]. */
async function readModels(run) {
  const own = await searchAll("logged-models", "models", { experiment_ids: [run.experiment], filter: `source_run_id = '${run.id}'` });
  const others = run.models.filter((id) => !own.some((model) => model.info.model_id === id));
  const linked = await Promise.all(others.map((id) => orNull(call(`${MLFLOW}/logged-models/${escaped(id)}`))));
  const convert = async ({ info, data }, index) => ({
    name: info.name,
    source: `models:/${info.model_id}`,
    location: info.artifact_uri,
    status: info.status.replace(/^LOGGED_MODEL_(UPLOAD_)?/, ""),
    metrics: data.metrics,
    files: index < MODELS_WITH_FILES && (await call(`/v1/logged-models/${escaped(info.model_id)}/files`)),
  });
  const logged = await Promise.all([...own, ...linked.filter(Boolean).map((found) => found.model)].map(convert));
  return [...logged, ...olderModels(run)];
}

/** What a run is connected with. */
export async function readRelated(run) {
  const [{ experiment }, parent, children, models, versions] = await Promise.all([
    call(address(`${MLFLOW}/experiments/get`, { experiment_id: run.experiment })),
    run.parent && orNull(readRun(run.parent)),
    readRuns({ filter: childrenFilter(run), limit: CHILDREN_SHOWN }),
    readModels(run),
    searchAll("model-versions", "model_versions", { filter: `run_id = '${run.id}'` }),
  ]);
  return { run, experiment, parent, children, models, versions };
}

/** Adds a model to the registry, as the next version of `name`. */
async function register(run, model, name) {
  const exists = await orNull(call(address(`${MLFLOW}/registered-models/get`, { name })));
  if (!exists) await call(`${MLFLOW}/registered-models/create`, { name });
  await call(`${MLFLOW}/model-versions/create`, { name, source: model.source, run_id: run.id });
}

function modelView(model, { run, versions }) {
  const submit = ({ elements }) => act(() => register(run, model, elements.model.value.trim()));
  const field = h("input", { name: "model", required: true, value: model.name, "aria-label": `Registered name for ${model.name}` });
  // The values are in the order of their steps, so the last one of each metric and dataset remains.
  const values = new Map(
    model.metrics.map((one) => [one.dataset_name ? `${one.key} on ${one.dataset_name}` : one.key, number(Number(one.value))]),
  );
  const isOfModel = ({ source }) => [model.source, model.location, `runs:/${run.id}/${model.name}`].includes(source);
  const registered = versions.filter(isOfModel).map((version) => h("div", {}, modelLink(version.name, version.version)));
  return h(
    "div",
    { key: model.source, class: "entry" },
    h("div", { class: "row" }, h("h3", {}, model.name), model.status && badge(model.status)),
    facts([...values]),
    h("div", { role: "status" }, facts([["Registered as", registered.length > 0 && registered]])),
    model.files?.length > 0 && fold(model.source, count(model.files.length, "file"), () => fileList(model.source, model.files)),
    maySubmit() && form(field, "Register", submit),
  );
}

function datasetsView(inputs) {
  const entry = ([key, uses]) => {
    const { name, digest, source_type: kind, source } = uses[0].dataset;
    const contexts = uses.map((use) => pairs(use.tags).get("mlflow.data.context")).filter(Boolean);
    const about = facts([
      ["Digest", digest],
      ["Source", `${kind ?? ""} ${source === "{}" ? "" : (source ?? "")}`.trim()],
    ]);
    return h("div", { key, class: "entry" }, h("div", { class: "row" }, h("h3", {}, name), distinct(contexts).map(tag)), about);
  };
  return [...Map.groupBy(inputs, ({ dataset }) => `${dataset.name}@${dataset.digest}`)].map(entry);
}

/** Cards for the side of a page. */
export function relatedCards(related) {
  const { run, models } = related;
  return [
    models.length > 0 &&
      card(
        models.length > 1 ? "Models" : "Model",
        models.map((model) => modelView(model, related)),
      ),
    run.datasets.length > 0 && card("Datasets", datasetsView(run.datasets)),
  ];
}

export function childrenCard({ run, children }) {
  if (children.total === 0) return null;
  const keys = byInterest(distinct(children.runs.flatMap((child) => [...child.metrics.keys()]))).slice(0, 3);
  const columns = [...Object.values(RUN_COLUMNS), ...keys.map((key) => keyColumn(`metrics.${key}`, children.runs))];
  const all = link(
    address(`/experiments/${run.experiment}`, { filter: childrenFilter(run) }),
    `Show all ${children.total} in the experiment`,
  );
  return card("Children", grid("Children", columns, children.runs, { key: (child) => child.id }), all);
}

/** Says that a run is deleted, and offers to restore it. */
export function deletionNote({ id, state, trial, mayChange }) {
  const restore = mayChange && button("Restore", () => act(() => call(`${MLFLOW}/runs/restore`, { run_id: id })), { class: "small" });
  const text = trial ? "The run of this trial is deleted from its experiment. That does not change its sweep." : "This run is deleted.";
  return problem(state === "deleted" && [text, restore]);
}

export const compareLink = (id) => h("a", { class: "button", href: address("/compare", { run: id }) }, "Compare");

export function runPage(id) {
  let run, curves, files, related;
  async function load() {
    run = await readRun(id);
    [curves, files, related] = await Promise.all([curvesOf(run), call(`/v1/runs/${escaped(id)}/files`), readRelated(run)]);
  }
  function view() {
    const { experiment, parent } = related;
    const about = facts([
      ["Started", when(run.started)],
      ["Duration", runDuration(run)],
      ["User", run.user],
      ["Parent", parent && link(parent.href, parent.name)],
      ["Trial", run.trial && trialLink(run.trial)],
      ["ID", run.id],
    ]);
    const main = [metricsView([{ curves }]), childrenCard(related), fileCards(files), resourcesView(curves)];
    const side = [
      card("About", about),
      relatedCards(related),
      run.params.size > 0 && card("Parameters", facts([...run.params].map(([key, value]) => [key, value || quiet("empty")]))),
      notesCard(run),
    ];
    const above = [
      link("/experiments", "Experiments"),
      experimentLink(run.experiment, experiment.name),
      parent && link(parent.href, parent.name),
    ];
    return [
      heading(run.name, { above, beside: runState(run), actions: compareLink(id) }),
      deletionNote(run),
      h("div", { class: "with-side" }, h("div", { class: "stack" }, main), h("div", { class: "stack" }, side)),
    ];
  }
  return { title: () => run.name, load, view, isLive: () => ["running", "scheduled"].includes(run.state) };
}
