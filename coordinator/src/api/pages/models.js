// The pages of registered models: versions, aliases, where each version is served, its card, and its drift.

import { choices, h } from "./dom.js";
import { fileList } from "./files.js";
import { count, distinct, number, percent, text } from "./format.js";
import { badge, card, downloadButton, empty, facts, fold, heading, link, modelLink, quiet, tag, tiles } from "./parts.js";
import { provenanceView, readProvenance } from "./provenance.js";
import { deploymentsCard, retrainingsCard, rolloutCard } from "./releases.js";
import { MLFLOW, Missing, address, call, escaped, orNull, quoted, searchAll } from "./requests.js";
import { pairs, readRun, valueKind } from "./runs.js";
import { byInterest } from "./series.js";
import { table, timeColumn } from "./table.js";

const servers = (deployment, version) =>
  deployment.replicas.filter((replica) => version === undefined || replica.version === version).length;

export function modelsPage() {
  let models, deployments;
  const newest = (model) =>
    model.latest_versions.length > 0 ? Math.max(...model.latest_versions.map((one) => Number(one.version))) : null;
  const aliases = (model) => model.aliases.map(({ alias, version }) => `${alias}: ${version}`);
  const columns = [
    { name: "Model", class: "name", get: (model) => model.name, show: (model) => modelLink(model.name) },
    { name: "Newest version", get: newest },
    { name: "Aliases", get: (model) => aliases(model).join(" "), show: (model) => aliases(model).map(tag) },
    {
      name: "Deployments",
      get: (model) =>
        deployments
          .filter((one) => one.model === model.name)
          .map((one) => one.name)
          .join(", "),
    },
    timeColumn("Changed", (model) => model.last_updated_timestamp, { descends: true }),
    { name: "Description", get: (model) => model.description },
  ];
  const none = empty("No model is registered yet. Use Register on the page of a run, or for a trial:", "bonfire model register best NAME");
  return {
    title: () => "Models",
    load: async () =>
      ([models, deployments] = await Promise.all([searchAll("registered-models", "registered_models"), call("/v1/deployments")])),
    view: () => [
      heading("Models"),
      h("div", { class: "card" }, table("Models", columns, models, { sort: "-Changed", key: (model) => model.name, none })),
    ],
  };
}

/** What is known about a version: its run, the description of a trial's model or the logged model, and the report of its servers. */
async function readDetails(version) {
  const folder = version.source.startsWith("mlflow-artifacts:/") && version.source.slice("mlflow-artifacts:/".length);
  const loggedId = /(?:^models:|\/models)\/(m-\w+)/.exec(version.source)?.[1];
  const isOfTrial = folder && pairs(version.tags).has("bonfire.trial");
  const stored = (name) => orNull(call(`/api/2.0/mlflow-artifacts/artifacts/${folder.split("/").map(escaped).join("/")}/${name}`));
  const [run, description, provenance, logged, files, drift] = await Promise.all([
    version.run_id && orNull(readRun(version.run_id)),
    isOfTrial && stored("model.json"),
    isOfTrial && stored("provenance.json").then((found) => found ?? orNull(readProvenance(pairs(version.tags).get("bonfire.trial")))),
    loggedId && orNull(call(`${MLFLOW}/logged-models/${loggedId}`)),
    loggedId && orNull(call(`/v1/logged-models/${loggedId}/files`)),
    orNull(call(address(`/v1/monitoring/${escaped(version.name)}`, { version: version.version }))),
  ]);
  return { version, run, description, provenance, logged: logged?.model, files, drift };
}

/** The same facts as `bonfire model card`, or for other models those that MLflow's client has logged. */
function modelCard({ version, run, description, provenance, logged, files }) {
  const spec = description?.spec;
  let metrics = new Map(Object.entries(description?.metrics ?? {}));
  if (metrics.size === 0) metrics = pairs(logged?.data.metrics, Number);
  if (metrics.size === 0 && run) metrics = new Map([...run.metrics].map(([key, value]) => [`${valueKind(run, key)} ${key}`, value]));
  const about = facts([
    ["Description", version.description || spec?.description],
    ["From", run ? link(run.href, run.name) : description?.trial],
    ["Task", spec?.task],
    ["Model", spec?.model?.kind ?? logged?.info.model_type ?? logged?.info.name],
    ["Predicts", spec?.data?.label && text(spec.data.label)],
    description?.epoch === 0 ? ["Steps", description.step] : ["Epochs", description?.epoch],
    ["Dataset", spec?.data?.dataset ?? (run ? [...new Set(run.datasets.map((input) => input.dataset.name))].join(", ") : "")],
    ["Source", version.source],
    ...[...pairs(version.tags)].filter(([key]) => !key.startsWith("bonfire.")).map(([key, value]) => [`Tag ${key}`, value]),
  ]);
  const inputs = description?.preprocessing ?? [];
  const inputColumns = [
    { name: "Column", get: (one) => one.column },
    { name: "Kind", get: (one) => one.kind },
    { name: "Mean", get: (one) => one.mean },
    { name: "Deviation", get: (one) => one.std },
    { name: "Categories", get: (one) => one.values?.length },
  ];
  const parameters = logged?.data.params.length > 0 ? pairs(logged.data.params) : run?.params;
  return card(`Card of version ${version.version}`, [
    about,
    metrics.size > 0 && [
      h("h3", { class: "section" }, "Results"),
      facts(byInterest([...metrics.keys()]).map((key) => [key, number(metrics.get(key))])),
    ],
    provenance && [h("h3", { class: "section" }, "What made it"), provenanceView(provenance)],
    parameters?.size > 0 && fold("parameters", count(parameters.size, "parameter"), () => facts([...parameters])),
    inputs.length > 0 && fold("inputs", count(inputs.length, "input column"), () => table("Inputs", inputColumns, inputs)),
    files?.length > 0 && fold("files", count(files.length, "file"), () => fileList("files", files)),
  ]);
}

function driftCard({ version, drift }) {
  const title = `Drift of version ${version.version} in the last 24 hours`;
  if (!drift) return card(title, empty("No server of this version has reported requests."));
  const verdict = (one) => (one.verdict ? badge(one.verdict) : quiet("too few rows"));
  const share = (name, field) => ({ name, class: "number", get: (one) => one[field], show: (one) => percent(one[field]), descends: true });
  const columns = [
    { name: "Column", class: "name", get: (one) => one.name },
    { name: "State", get: (one) => one.psi, show: verdict, descends: true },
    { name: "PSI", get: (one) => one.psi, descends: true },
    share("Missing", "missing"),
    share("Unknown values", "unknown"),
  ];
  const rows = [drift.answers && { ...drift.answers, name: "predictions" }, ...drift.columns].filter(Boolean);
  const labelled = `on ${count(drift.labelled, "labelled row")}`;
  return card(title, [
    tiles([
      ["Rows", rows[0]?.rows],
      ["Accuracy", number(drift.accuracy), labelled],
      [`Precision of "${drift.positive}"`, number(drift.precision), labelled],
      [`Recall of "${drift.positive}"`, number(drift.recall), labelled],
      [`F1 of "${drift.positive}"`, number(drift.f1), labelled],
      ["MAE", number(drift.mae), labelled],
      ["RMSE", number(drift.rmse), labelled],
    ]),
    table("Columns", columns, rows, { sort: "-PSI", size: 10 }),
  ]);
}

const HISTORY_COLUMNS = [
  { name: "Alias", get: (one) => one.alias },
  { name: "Version", get: (one) => one.version ?? "removed" },
  timeColumn("Since", (one) => one.time, { descends: true }),
  { name: "By", get: (one) => one.user },
];

export function modelPage(name) {
  let model, versions, deployments, changes, rollout, sweeps, details;

  async function load() {
    [{ registered_model: model }, versions, deployments, { changes }, rollout] = await Promise.all([
      call(address(`${MLFLOW}/registered-models/get`, { name })),
      searchAll("model-versions", "model_versions", { filter: `name = ${quoted(name)}`, order_by: ["version_number DESC"] }),
      call("/v1/deployments").then((all) => all.filter((one) => one.model === name)),
      call(address(`${MLFLOW}/registered-models/history`, { name })),
      orNull(call(`/v1/rollouts/${escaped(name)}`)),
    ]);
    const summaries = deployments.filter((one) => one.sweep).map((one) => orNull(call(`/v1/sweeps/${escaped(one.sweep)}/summary`)));
    sweeps = (await Promise.all(summaries)).filter(Boolean);

    // Unless the address names a version, the one that is served is shown, or else the newest.
    const served = versions.find((one) => deployments.some((deployment) => servers(deployment, one.version) > 0));
    const wanted = choices.get("version");
    const version = wanted ? versions.find((one) => one.version === wanted) : (served ?? versions[0]);
    if (wanted && !version) throw new Missing(`The model ${name} has no version ${wanted}.`);
    details = version && (await readDetails(version));
  }

  function versionsTable() {
    const servedBy = (one) =>
      deployments
        .filter((deployment) => servers(deployment, one.version) > 0)
        .map((deployment) => `${deployment.name} (${count(servers(deployment, one.version), "server")})`);
    const trial = (one) => pairs(one.tags).get("bonfire.trial");
    const metricOf = (one) => pairs(one.tags).get("bonfire.metric");
    const metrics = distinct(versions.map(metricOf).filter(Boolean));
    const columns = [
      { name: "Version", class: "name", get: (one) => Number(one.version), show: (one) => modelLink(name, one.version), descends: true },
      {
        name: "Aliases",
        get: (one) => one.aliases.join(" "),
        show: (one) => [...one.aliases, ...(one.current_stage === "None" ? [] : [one.current_stage])].map(tag),
      },
      { name: "Served by", get: (one) => servedBy(one).join(", ") },
      {
        name: "From",
        get: (one) => trial(one) ?? one.run_id,
        show: (one) => one.run_id && link(`/runs/${escaped(one.run_id)}`, trial(one) ?? `run ${one.run_id.slice(0, 8)}`),
      },
      metrics.length > 1 && { name: "Metric", get: metricOf },
      {
        name: metrics.length === 1 ? metrics[0] : "Value",
        get: (one) => pairs(one.tags, (value) => (Number.isNaN(Number(value)) ? null : Number(value))).get("bonfire.value"),
      },
      timeColumn("Registered", (one) => one.creation_timestamp, { descends: true }),
      { name: "File", get: () => "", show: (one) => downloadButton("Download", `models/${escaped(name)}/${one.version}`, { class: "small" }) },
    ].filter(Boolean);
    const options = { sort: "-Version", size: 10, key: (one) => one.version, isChosen: (one) => one.version === details.version.version };
    return table("Versions", columns, versions, { ...options, none: empty("This model has no version yet.") });
  }

  const view = () => [
    heading(name, { above: [link("/models", "Models")], beside: quiet(model.description) }),
    card("Versions", versionsTable()),
    rollout && rolloutCard(rollout),
    deployments.length > 0 && deploymentsCard(deployments, sweeps),
    retrainingsCard(deployments),
    details && h("div", { class: "pair" }, modelCard(details), driftCard(details)),
    changes.length > 0 && card("History of aliases", table("Aliases", HISTORY_COLUMNS, changes, { size: 10 })),
  ];
  return { title: () => name, load, view, isLive: () => deployments.length > 0 || rollout?.state === "running" };
}
