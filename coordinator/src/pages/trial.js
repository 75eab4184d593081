// The page of a trial: metrics, parameters, log, files, checkpoints, attempts, and how to repeat it.

import { bytes, call, choices, escaped, facts, h, number, select, state, sweepLink, text, trialLink, when } from "./dom.js";
import { fileList } from "./files.js";
import { chart, colour, smooth } from "./plot.js";
import { table } from "./table.js";

/** The points of each metric, by its name: { x: [], y: [] }. `by`: the field for x. */
export function byKey(points, by) {
  const found = new Map();
  const first = points.reduce((low, point) => Math.min(low, new Date(point.time)), Infinity);
  for (const point of points) {
    if (!found.has(point.key)) found.set(point.key, { x: [], y: [] });
    const series = found.get(point.key);
    series.x.push(by === "time" ? (new Date(point.time) - first) / 1000 : point[by]);
    series.y.push(point.value);
  }
  return found;
}

function logView(path) {
  let lines = [];
  const box = h("pre", { tabindex: 0, "aria-label": "Log" });
  const field = h("input", { type: "search", placeholder: "Search the log", "aria-label": "Search the log" });
  const draw = () => {
    const wanted = field.value.toLowerCase();
    const found = lines.filter((line) => line.text.toLowerCase().includes(wanted));
    const isAtEnd = box.scrollTop + box.clientHeight >= box.scrollHeight - 20;
    box.textContent = found.map((line) => line.text).join("\n") || (lines.length ? "No line has that." : "Nothing was written.");
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  };
  field.addEventListener("input", draw);
  const refresh = async () => {
    const from = lines.length;
    const newer = await call(`${path}/logs?from=${from}`);
    // Another refresh may have added the same lines.
    if (lines.length !== from || (newer.length === 0 && from > 0)) return;
    lines = lines.concat(newer);
    draw();
  };
  return { element: h("div", {}, field, box), refresh };
}

/** Mean and peak of processors, memory and GPUs. It is empty until the first measurement. */
function usageView(path) {
  const element = h("div");
  const refresh = async () => {
    const rows = Object.entries(await call(`${path}/system`)).map(([key, { mean, peak }]) => {
      const show = key.endsWith("_bytes") ? bytes : number;
      return [key, `mean ${show(mean)}, peak ${show(peak)}`];
    });
    if (rows.length > 0) element.replaceChildren(h("h2", {}, "Resources"), facts(rows));
  };
  return { element, refresh };
}

function repeatHelp(trial) {
  const spec = JSON.stringify(trial.spec, null, 2);
  const name = `${trial.trial.replace("/", "-")}.yaml`;
  const link = h("a", { download: name, href: URL.createObjectURL(new Blob([spec], { type: "application/yaml" })) }, name);
  return [
    h("p", {}, "To repeat this trial, save ", link, " and run ", h("code", {}, `bonfire run ${name}`), "."),
    h("details", {}, h("summary", {}, "Spec with all defaults"), h("pre", {}, spec)),
  ];
}

export async function trialPage(sweep, wanted) {
  const path = `/v1/trials/${escaped(sweep)}/${escaped(wanted)}`;
  const read = () => Promise.all([call(path), call(`${path}/metrics`), call(`${path}/why`)]);
  let [trial, points, why] = await read();
  const mayChange = () => ["pending", "running", "paused"].includes(trial.state);
  const files = fileList(() => trial.artifacts);
  await files.refresh();
  const log = logView(path);
  const usage = usageView(path);
  const [head, about, plots, controls] = [h("div", { class: "row" }), h("div"), h("div", { class: "grid" }), h("div", { class: "row" })];
  const charts = new Map();
  const draw = () => {
    const compare = `/compare?trial=${escaped(trial.trial)}`;
    head.replaceChildren(h("h1", {}, trial.trial), state(trial.state), h("a", { href: compare }, "Compare"));
    about.replaceChildren(
      facts([
        ["Sweep", sweepLink(trial.trial.split("/")[0])],
        ["Best value", trial.value !== null && number(trial.value)],
        ["Epochs", trial.epochs],
        ["Worker", trial.worker],
        ["Forked from", trial.parent],
        ["Reason", trial.reason],
        ["Now", mayChange() ? why.reasons.join("; ") : ""],
        ["Exact", trial.exact ? "" : "no: it continued on another kind of processor"],
        ...Object.entries(trial.parameters).map(([name, value]) => [name, text(value)]),
      ]),
    );
    const [by, share] = [choices.get("by", "epoch"), Number(choices.get("smooth", "0"))];
    for (const [key, { x, y }] of byKey(points, by)) {
      const series = [{ name: key, x, y: share > 0 ? smooth(y, share) : y, colour: colour(0) }];
      if (!charts.has(key)) {
        charts.set(key, chart(key, { x: "", y: key }, series));
        plots.append(charts.get(key).element);
      }
      charts.get(key).update(series);
    }
  };
  controls.append(
    select("by", "by", ["epoch", "step", "time"], choices.get("by", "epoch"), draw),
    select("Smoothing", "smooth", ["0", "0.5", "0.8", "0.95"], choices.get("smooth", "0"), draw),
  );
  draw();
  const refresh = async () => {
    // After the end, there is one more update, since the last lines of the log may arrive a little later.
    const hadEnded = !mayChange();
    [trial, points, why] = await read();
    draw();
    checkpoints.update(trial.checkpoints);
    attempts.update(trial.attempt_history);
    await files.refresh();
    await log.refresh();
    await usage.refresh();
    return !hadEnded;
  };
  log.refresh().catch(() => {});
  usage.refresh().catch(() => {});
  const checkpoints = table(
    [
      { name: "Checkpoint", get: (one) => one.checkpoint },
      { name: "Epoch", get: (one) => one.epoch },
      { name: "Value", get: (one) => one.value },
      { name: "Size", get: (one) => one.bytes, show: (one) => bytes(one.bytes) },
      { name: "Saved", get: (one) => one.written, show: (one) => when(one.written) },
    ],
    trial.checkpoints,
  );
  const attempts = table(
    [
      { name: "Attempt", get: (one) => one.attempt },
      { name: "Worker", get: (one) => one.worker },
      { name: "From step", get: (one) => one.from_step },
      { name: "Started", get: (one) => one.started, show: (one) => when(one.started) },
      { name: "Ended", get: (one) => one.ended, show: (one) => when(one.ended) },
      { name: "Reason", get: (one) => one.end },
    ],
    trial.attempt_history,
  );
  const elements = [
    head,
    about,
    controls,
    plots,
    usage.element,
    h("h2", {}, "Log"),
    log.element,
    h("h2", {}, "Files"),
    files.element,
    h("h2", {}, "Checkpoints"),
    checkpoints.element,
    h("h2", {}, "Attempts"),
    attempts.element,
    h("h2", {}, "Repeat"),
    ...repeatHelp(trial),
    trial.parent && h("p", {}, "Forked from ", trialLink(trial.parent.split("@")[0])),
  ];
  return { title: trial.trial, elements, refresh: mayChange() ? refresh : undefined };
}
