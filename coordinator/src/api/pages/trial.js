// The page of a trial: metrics, parameters, log, files, checkpoints, attempts, and how to repeat it.

import { fileAddress, maySubmit } from "./caller.js";
import { act, choices, h } from "./dom.js";
import { fileCards } from "./files.js";
import { bytes, count, number, plain, text } from "./format.js";
import { metricsView, readCurves, resourcesView } from "./metrics.js";
import { notesCard } from "./notes.js";
import {
  badge,
  button,
  card,
  code,
  downloadButton,
  experimentLink,
  facts,
  firstOf,
  fold,
  heading,
  link,
  modelLink,
  reasonView,
  searchField,
  sweepLink,
  tiles,
  trialLink,
  trialPath,
  when,
} from "./parts.js";
import { provenanceView, readProvenance } from "./provenance.js";
import { call, escaped, orNull } from "./requests.js";
import { childrenCard, compareLink, deletionNote, readRelated, relatedCards } from "./run.js";
import { readRun, runId } from "./runs.js";
import { isSystem, stem } from "./series.js";
import { table, timeColumn } from "./table.js";

/** The page opens with so many lines from the end of each attempt. */
const LINES_SHOWN = 50_000;
const FILES_SHOWN = 30;

const weightsButton = (label, checkpoint, attributes) => downloadButton(label, `checkpoints/${checkpoint}`, { title: checkpoint, ...attributes });

const CHECKPOINT_COLUMNS = [
  { name: "Checkpoint", get: (one) => one.checkpoint, show: (one) => [h("span", {}, one.checkpoint), one.isBest && badge("best")] },
  { name: "Step", get: (one) => one.step },
  { name: "Epoch", get: (one) => one.epoch },
  { name: "Value", get: (one) => one.value },
  { name: "Size", class: "number", get: (one) => one.bytes, show: (one) => bytes(one.bytes) },
  timeColumn("Saved", (one) => one.written),
  { name: "File", get: () => "", show: (one) => one.manifest && weightsButton("Download", one.checkpoint, { class: "small" }) },
];

const STAGE_COLUMNS = [
  { name: "From step", get: (one) => one.from_step },
  { name: "Planned epochs", get: (one) => one.epochs },
  { name: "Parameters", class: "prose", get: (one) => Object.entries(one.parameters).map(([name, value]) => `${name}=${text(value)}`).join(", ") },
];

const endOf = ({ end, not_counted: why }) => (why ? `${end} (not counted: ${why})` : end?.replace(/^reached its target$/, "finished"));

const ATTEMPT_COLUMNS = [
  { name: "Attempt", get: (one) => one.attempt },
  { name: "Worker", get: (one) => one.worker },
  { name: "GPUs", get: (one) => one.gpus?.map((gpu) => (gpu.worker === one.worker ? gpu.device : `${gpu.worker} ${gpu.device}`)).join(", ") },
  { name: "From step", get: (one) => one.from_step },
  timeColumn("Started", (one) => one.started),
  timeColumn("Ended", (one) => one.ended),
  { name: "Reason", class: "prose", get: endOf, show: (one) => endOf(one) && h("span", { title: plain(endOf(one)) }, plain(endOf(one)).split("\n")[0]) },
];

function checkpointsCard({ checkpoints, steps, best_checkpoint: best }) {
  const columns = CHECKPOINT_COLUMNS.filter(({ name }) => name !== (steps === undefined ? "Step" : "Epoch"));
  const rows = checkpoints.map((one) => ({ ...one, isBest: one.checkpoint === best }));
  const command = code(`bonfire checkpoint export ${best ?? checkpoints.at(-1).checkpoint} FILE`);
  return card("Checkpoints", [table("Checkpoints", columns, rows), h("p", { class: "note" }, "In a terminal, also in other formats: ", command)]);
}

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

function repeatButton({ trial, source, no_repeat: obstacle }) {
  const repeat = async () => {
    if (!confirm(`Run ${trial} again, under your name?\n${source.command ?? ""}`)) return;
    const { sweep } = await call(`/v1${trialPath(trial)}/repeat`, {});
    location.href = `/sweeps/${escaped(sweep)}`;
  };
  return maySubmit() && !obstacle && button("Repeat", () => act(repeat));
}

function commandsCard(trial, { no_repeat: obstacle }) {
  const lacksServer = trial.spec?.command && !(trial.spec.serve?.command?.length > 0);
  const register = code(`bonfire model register ${trial.trial} NAME${lacksServer ? " --spec SPEC" : ""}`);
  const repeat = ["To run this trial again with its stored files, data, parameters and seed: ", code(`bonfire trial repeat ${trial.trial}`)];
  return card("Repeat or register", [
    h("p", {}, obstacle ? `${obstacle}.` : repeat),
    !obstacle && ["pruned", "cancelled"].includes(trial.state) && h("p", {}, "This trial was stopped early, but a repeat trains to the end."),
    trial.checkpoints.length > 0 &&
      !trial.env_hidden &&
      h("p", {}, "To register its best checkpoint, ", lacksServer && "add serve.command to its spec, and ", "run ", register),
  ]);
}

/** Returns a function that shows the stored files of a trial. The coordinator must unpack them, so they are listed only on demand. */
function storedFiles() {
  let files;
  return (trial) => {
    const name = `${trial.trial.replace("/", "-")}.tar.zst`;
    const ontoggle = (event) => event.target.open && !files && act(async () => (files = await call(`/v1${trialPath(trial.trial)}/files`)));
    const [shown, more] = firstOf("stored", files ?? [], FILES_SHOWN);
    const download = h("a", { href: fileAddress({ digest: trial.files, name }), download: name }, "Download all");
    const list = facts(shown.map((file) => [file.name, bytes(file.bytes)]));
    return h("details", { ontoggle }, h("summary", {}, "Stored files"), list, more, h("p", {}, download));
  };
}

/** How far a trial has come. For a program without an objective, only the curves tell. */
function lengthTile(trial, curves) {
  const own = [...curves].filter(([key]) => !isSystem(key));
  const last = (field) => Math.floor(Math.max(0, ...own.map(([, curve]) => curve[field].at(-1) ?? 0)));
  const epochs = trial.steps === undefined && (trial.epochs || last("epochs"));
  return epochs ? ["Epochs", epochs] : ["Steps", trial.steps || last("steps") || null];
}

export function trialPage(sweepName, wanted) {
  const path = `/v1/trials/${escaped(sweepName)}/${escaped(wanted)}`;
  let trial, sweep, why, curves, usage, provenance, related;
  const filesView = storedFiles();
  let [lines, wasOpen] = [[], false];
  const lastLines = new Map(); // by the attempt
  const isOpen = () => ["pending", "running", "paused"].includes(trial?.state);

  async function load() {
    // After the end, there is one more quick update, since the last lines of the log may arrive a little later.
    wasOpen = isOpen();
    trial = await call(path);
    const summary = call(`/v1/sweeps/${escaped(trial.trial.split("/")[0])}/summary`);
    [sweep, why, curves, usage, provenance] = await Promise.all([
      summary,
      call(`${path}/why`),
      readCurves({ trial: trial.trial }),
      call(`${path}/system`),
      readProvenance(trial.trial),
    ]);
  }

  async function loadMore() {
    const after = [...lastLines].map((position) => position.join(":"));
    const more = await call(`${path}/logs?${lines.length ? `after=${after.join(",")}` : `tail=${LINES_SHOWN}`}`);
    for (const { attempt, line } of more) lastLines.set(attempt, line);
    lines = lines.concat(more.map((line) => ({ ...line, text: plain(line.text) })));
    const run = await orNull(readRun(runId(trial.trial)));
    related = run && (await readRelated(run));
  }

  function view() {
    const { metric } = sweep.objective;
    const dataset = trial.dataset && trial.spec?.data?.dataset?.split("@")[0];
    const versions = related?.versions.map((version) => h("div", {}, modelLink(version.name, version.version)));
    const hasLongReason = trial.reason?.includes("\n");
    const about = facts([
      ["Now", isOpen() && why.reasons.join("; ")],
      ["Reason", !hasLongReason && reasonView(trial.reason)],
      ["Slow member", !isOpen() && why.slow_member],
      ["Started", when(trial.attempt_history[0]?.started)],
      ["Worker", trial.worker],
      ["Time spent", why.time_shares],
      ["Threads", why.threads],
      ["Time limit", trial.spec?.limits?.time !== "none" && trial.spec?.limits?.time],
      ["Experiment", related && experimentLink(related.run.experiment, related.experiment.name)],
      ["Dataset", dataset && link(`/datasets/${escaped(`${dataset}@${trial.dataset}`)}`, dataset)],
      ["Forked from", trial.parent && trialLink(trial.parent.split("@")[0], trial.parent)],
      ["Forks", trial.forks?.map((fork) => h("div", {}, trialLink(fork)))],
      ["Cannot win", trial.excluded],
      ["Best checkpoint", trial.best_checkpoint],
      ["Not as asked for", trial.as_best?.caveats?.join("; ")],
      ["Repeats", sweep.tags.repeat_of && trialLink(sweep.tags.repeat_of)],
      ["Registered as", versions?.length > 0 && versions],
      ["Exact", !trial.exact && "no: the hardware, the version, the virtual shards or the rows changed after it began, or its weights differed between workers or after a restart"],
      ["Exact", trial.exact_unchecked && `not fully checked: ${trial.exact_unchecked}`],
    ]);
    const searched = Object.entries(trial.parameters).map(([name, value]) => [name, text(value)]);
    // A built-in model has dozens of settings besides the searched ones, so those settings are folded.
    const isSetting = ([name]) => name in (trial.hyperparameters ?? {}) && !(name in trial.parameters);
    const all = [...new Map([...(related?.run.params ?? []), ...searched])];
    const [parameters, settings] = [all.filter((one) => !isSetting(one)), all.filter(isSetting)];
    const kind = sweep.averages ? "Mean" : ({ last: "Last", mean: "Mean" }[sweep.objective.value] ?? "Best");
    const main = [
      tiles([
        [`${kind} ${metric || "value"}`, number(trial.value), sweep.best?.trial === trial.trial && "best of the sweep"],
        trial.confirmed && ["Mean of seeds", number(trial.confirmed.mean), trial.confirmed.interval?.map(number).join(" to ")],
        ["On the test rows", number(Object.entries(trial.as_best?.test ?? {}).find(([key]) => stem(key) === stem(metric))?.[1])],
        lengthTile(trial, curves),
      ]),
      hasLongReason && card("Reason", reasonView(trial.reason)),
      metricsView([{ curves, stages: trial.stages, tags: related?.run.tags }], { objective: metric }),
      trial.stages?.length > 1 && card("Stages", table("Stages", STAGE_COLUMNS, trial.stages)),
      related && childrenCard(related),
      logCard(lines),
      trial.artifacts.length > 0 && fileCards(trial.artifacts),
      resourcesView(curves, usage),
      trial.checkpoints.length > 0 && checkpointsCard(trial),
      trial.attempt_history.length > 0 && card("Attempts", table("Attempts", ATTEMPT_COLUMNS, trial.attempt_history)),
    ];
    const side = [
      card("About", about),
      related && relatedCards(related),
      all.length > 0 &&
        card("Parameters", [
          parameters.length > 0 && facts(parameters),
          settings.length > 0 && fold("settings", count(settings.length, "setting"), () => facts(settings)),
        ]),
      card("What made it", [
        provenanceView(provenance),
        trial.files && !provenance.no_files && filesView(trial),
        fold("spec", "Spec with all defaults", () => h("pre", { tabindex: 0 }, JSON.stringify(trial.spec, null, 2))),
      ]),
      related && notesCard(related.run),
      maySubmit() && commandsCard(trial, provenance),
    ];
    const above = [link("/sweeps", "Sweeps"), sweepLink(sweep.sweep)];
    const weights = trial.best_checkpoint && weightsButton("Download best weights", trial.best_checkpoint);
    return [
      heading(trial.trial, { above, beside: badge(trial.state), actions: [weights, repeatButton(provenance), compareLink(runId(trial.trial))] }),
      related && deletionNote(related.run),
      h("div", { class: "with-side" }, h("div", { class: "stack" }, main), h("div", { class: "stack" }, side)),
    ];
  }

  return { title: () => trial.trial, load, loadMore, view, isLive: () => isOpen() || wasOpen, state: () => sweep.state };
}
