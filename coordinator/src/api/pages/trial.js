// The page of a trial: metrics, parameters, log, files, checkpoints, attempts, and how to repeat it.

import { choices, h } from "./dom.js";
import { fileCards } from "./files.js";
import { bytes, number, text } from "./format.js";
import { metricsView, readCurves, resourcesView } from "./metrics.js";
import {
  badge,
  card,
  code,
  experimentLink,
  facts,
  fold,
  heading,
  link,
  modelLink,
  searchField,
  sweepLink,
  tiles,
  trialLink,
  when,
} from "./parts.js";
import { call, escaped, orNull } from "./requests.js";
import { childrenCard, compareLink, readRelated, relatedCards } from "./run.js";
import { readRun, runId } from "./runs.js";
import { table } from "./table.js";

/** The page opens with so many lines from the end of each attempt. */
const LINES_SHOWN = 50_000;

const CHECKPOINT_COLUMNS = [
  { name: "Checkpoint", get: (one) => one.checkpoint },
  { name: "Epoch", get: (one) => one.epoch },
  { name: "Value", get: (one) => one.value },
  { name: "Size", class: "number", get: (one) => one.bytes, show: (one) => bytes(one.bytes) },
  { name: "Saved", get: (one) => one.written, show: (one) => when(one.written) },
];

const ATTEMPT_COLUMNS = [
  { name: "Attempt", get: (one) => one.attempt },
  { name: "Worker", get: (one) => one.worker },
  { name: "GPUs", get: (one) => one.gpus?.map((gpu) => (gpu.worker === one.worker ? gpu.device : `${gpu.worker} ${gpu.device}`)).join(", ") },
  { name: "From step", get: (one) => one.from_step },
  { name: "Started", get: (one) => one.started, show: (one) => when(one.started) },
  { name: "Ended", get: (one) => one.ended, show: (one) => when(one.ended) },
  { name: "Reason", class: "prose", get: (one) => (one.not_counted ? `${one.end} (not counted: ${one.not_counted})` : one.end?.replace(/^reached its target$/, "finished")) },
];

function logCard(lines) {
  const wanted = choices.get("search", "").toLowerCase();
  const draw = (box) => {
    const found = lines.filter((line) => line.text.toLowerCase().includes(wanted));
    const earlier = lines[0]?.line > 1 ? [`[bonfire trial logs has ${lines[0].line - 1} earlier lines]`] : [];
    const content = [...earlier, ...found.map((line) => line.text)].join("\n") || (lines.length ? "No line has that." : "Nothing was written.");
    if (box.textContent === content) return;
    const isAtEnd = box.scrollTop + box.clientHeight >= box.scrollHeight - 20;
    box.textContent = content;
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  };
  return card("Log", h("pre", { tabindex: 0, role: "region", "aria-label": "Log", draw }), searchField("Search the log", "search"));
}

function commandsCard(trial) {
  const spec = JSON.stringify(trial.spec, null, 2);
  const name = `${trial.trial.replace("/", "-")}.yaml`;
  const file = h("a", { download: name, href: `data:application/yaml,${escaped(spec)}` }, name);
  return card("Repeat or register", [
    h("p", {}, "To repeat this trial, save ", file, " and run ", code(`bonfire run ${name}`), "."),
    trial.checkpoints.length > 0 &&
      h("p", {}, "To register its best checkpoint, run ", code(`bonfire model register ${trial.trial} NAME`), "."),
    fold("spec", "Spec with all defaults", () => h("pre", { tabindex: 0 }, spec)),
  ]);
}

export function trialPage(sweepName, wanted) {
  const path = `/v1/trials/${escaped(sweepName)}/${escaped(wanted)}`;
  let trial, sweep, why, curves, usage, related;
  let [lines, couldChange] = [[], false];
  const lastLines = new Map(); // by the attempt
  const mayChange = () => ["pending", "running", "paused"].includes(trial?.state);

  async function load() {
    // After the end, there is one more quick update, since the last lines of the log may arrive a little later.
    couldChange = mayChange();
    trial = await call(path);
    const summary = call(`/v1/sweeps/${escaped(trial.trial.split("/")[0])}/summary`);
    [sweep, why, curves, usage] = await Promise.all([
      summary,
      call(`${path}/why`),
      readCurves({ trial: trial.trial }),
      call(`${path}/system`),
    ]);
  }

  async function loadMore() {
    const after = [...lastLines].map((position) => position.join(":"));
    const more = await call(`${path}/logs?${lines.length ? `after=${after.join(",")}` : `tail=${LINES_SHOWN}`}`);
    for (const { attempt, line } of more) lastLines.set(attempt, line);
    lines = lines.concat(more);
    const run = await orNull(readRun(runId(trial.trial)));
    related = run && (await readRelated(run));
  }

  function view() {
    const { metric } = sweep.objective;
    const dataset = trial.dataset && trial.spec?.data?.dataset?.split("@")[0];
    const versions = related?.versions.map((version) => h("div", {}, modelLink(version.name, version.version)));
    const about = facts([
      ["Now", mayChange() && why.reasons.join("; ")],
      ["Reason", trial.reason],
      ["Slow member", !mayChange() && why.slow_member],
      ["Started", when(trial.attempt_history[0]?.started)],
      ["Worker", trial.worker],
      ["Experiment", related && experimentLink(related.run.experiment, related.experiment.name)],
      ["Dataset", dataset && link(`/datasets/${escaped(`${dataset}@${trial.dataset}`)}`, dataset)],
      ["Forked from", trial.parent && trialLink(trial.parent.split("@")[0], trial.parent)],
      ["Registered as", versions?.length > 0 && versions],
      ["Exact", !trial.exact && "no: the hardware, the version or the virtual shards changed after it began"],
    ]);
    const searched = Object.entries(trial.parameters).map(([name, value]) => [name, text(value)]);
    const parameters = [...new Map([...(related?.run.params ?? []), ...searched])];
    const main = [
      tiles([
        [`Best ${metric || "value"}`, number(trial.value), sweep.best?.trial === trial.trial && "best of the sweep"],
        ["Epochs", trial.epochs],
      ]),
      metricsView([{ curves }], { objective: metric }),
      related && childrenCard(related),
      logCard(lines),
      trial.artifacts.length > 0 && fileCards(trial.artifacts),
      resourcesView(curves, usage),
      trial.checkpoints.length > 0 && card("Checkpoints", table("Checkpoints", CHECKPOINT_COLUMNS, trial.checkpoints)),
      trial.attempt_history.length > 0 && card("Attempts", table("Attempts", ATTEMPT_COLUMNS, trial.attempt_history)),
    ];
    const side = [
      card("About", about),
      related && relatedCards(related),
      parameters.length > 0 && card("Parameters", facts(parameters)),
      commandsCard(trial),
    ];
    const above = [link("/sweeps", "Sweeps"), sweepLink(sweep.sweep)];
    return [
      heading(trial.trial, { above, beside: badge(trial.state), actions: compareLink(runId(trial.trial)) }),
      h("div", { class: "with-side" }, h("div", { class: "stack" }, main), h("div", { class: "stack" }, side)),
    ];
  }

  return { title: () => trial.trial, load, loadMore, view, isLive: () => mayChange() || couldChange };
}
