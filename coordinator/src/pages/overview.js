// The overview: running and failed sweeps, all sweeps, and the workers.

import { call, duration, h, number, state, sweepLink, trialLink, when } from "./dom.js";
import { table } from "./table.js";

const DAY = 86_400_000;

function progress(sweep) {
  const ended = ["completed", "pruned", "failed", "cancelled"].reduce((sum, name) => sum + (sweep.counts[name] ?? 0), 0);
  return sweep.limit ? `${ended} of ${sweep.limit}` : String(ended);
}

function sweepsTable(sweeps, sort) {
  return table(
    [
      { name: "Sweep", get: (sweep) => sweep.sweep, show: (sweep) => sweepLink(sweep.sweep) },
      { name: "State", get: (sweep) => sweep.state, show: (sweep) => state(sweep.state) },
      { name: "Best", get: (sweep) => sweep.best?.value, show: (sweep) => sweep.best && best(sweep), descends: true },
      { name: "Trials", get: (sweep) => sweep.trials, show: progress, descends: true },
      { name: "Experiment", get: (sweep) => sweep.experiment },
      { name: "Started", get: (sweep) => sweep.started, show: (sweep) => when(sweep.started), descends: true },
      { name: "Time", get: (sweep) => sweep.seconds, show: (sweep) => duration(sweep.seconds), descends: true },
    ],
    sweeps,
    { sort, empty: "There are no sweeps yet. Start one with: bonfire run SPEC" },
  );
}

function best(sweep) {
  return h("span", { title: sweep.objective.metric }, number(sweep.best.value), " ", trialLink(sweep.best.trial));
}

function running(sweeps) {
  const active = sweeps.filter((sweep) => sweep.state === "running");
  if (active.length === 0) return [h("p", { class: "quiet" }, "Nothing runs now.")];
  return active.map((sweep) => [
    h("p", { class: "row" }, sweepLink(sweep.sweep), progress(sweep), sweep.reason && h("span", { class: "error" }, sweep.reason)),
    h(
      "ul",
      {},
      sweep.running.map((trial) =>
        h("li", {}, trialLink(trial.trial), ` on ${trial.worker ?? "a client"}, epoch ${trial.epochs}`, trial.value !== null && `: ${number(trial.value)}`),
      ),
    ),
  ]);
}

function failures(sweeps) {
  const recent = (sweep) => Date.now() - new Date(sweep.started) - sweep.seconds * 1000 < DAY;
  const failed = sweeps.filter((sweep) => (sweep.state === "failed" || sweep.counts.failed > 0) && recent(sweep));
  if (failed.length === 0) return h("p", { class: "quiet" }, "Nothing failed in the last 24 hours.");
  const entry = (sweep) => h("li", {}, sweepLink(sweep.sweep), `: ${sweep.counts.failed ?? 0} failed trials. ${sweep.reason ?? ""}`);
  return h("ul", {}, failed.map(entry));
}

/** Of the labels that describe single GPUs, only the problems are shown. */
const isShown = ([key]) => !/^device\..*:.*\.(numerics|bf16)$/.test(key);

const listed = (fleet) => [...fleet.workers, ...fleet.lost];
const notices = (fleet) => fleet.notices.map((notice) => h("p", { class: "error" }, notice));

function workersTable(workers) {
  return table(
    [
      { name: "Worker", get: (worker) => worker.worker },
      { name: "State", get: (worker) => worker.state, show: (worker) => state(worker.state) },
      { name: "Reason", get: (worker) => (worker.lost ? `${when(worker.lost)}: ${worker.reason}` : worker.reason) },
      { name: "Slots in use", get: (worker) => worker.used, show: (worker) => `${worker.used} of ${worker.slots}` },
      { name: "Devices", get: (worker) => [...new Set(worker.devices)].join(", ") },
      { name: "Labels", get: (worker) => Object.entries(worker.labels).filter(isShown).map((pair) => pair.join("=")).join(", ") },
    ],
    workers,
    { filter: false, empty: "No workers. Start one with: bonfire worker --coordinator HOST:PORT" },
  );
}

export async function overviewPage() {
  const read = () => Promise.all([call("/v1/sweeps"), call("/v1/fleet")]);
  const [sweeps, fleet] = await read();
  const active = h("section", { "aria-label": "Running" }, running(sweeps).flat());
  const failed = h("section", { "aria-label": "Failed" }, failures(sweeps));
  const workers = workersTable(listed(fleet));
  const noticed = h("div", {}, notices(fleet));
  const all = sweepsTable(sweeps, 5);
  const refresh = async () => {
    const [newerSweeps, newerFleet] = await read();
    active.replaceChildren(...running(newerSweeps).flat(2));
    failed.replaceChildren(failures(newerSweeps));
    workers.update(listed(newerFleet));
    noticed.replaceChildren(...notices(newerFleet));
    all.update(newerSweeps);
  };
  const elements = [
    h("h1", {}, "Overview"),
    h("div", { class: "grid" }, h("div", {}, h("h2", {}, "Running now"), active), h("div", {}, h("h2", {}, "Failed"), failed)),
    h("h2", {}, "Sweeps"),
    all.element,
    h("h2", {}, "Workers"),
    noticed,
    workers.element,
  ];
  return { title: "Overview", elements, refresh };
}
