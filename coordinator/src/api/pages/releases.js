// How a model is served: its deployments, the canary release of a new version, and retrainings.

import { h } from "./dom.js";
import { count, number, percent } from "./format.js";
import { badge, card, facts, modelLink, reasonView, sweepLink, tiles } from "./parts.js";
import { grid, table, timeColumn } from "./table.js";

/** Why a deployment lacks a server, as far as the coordinator knows. `sweeps`: rows that include the one of its servers. */
export const whyDown = ({ status, sweep }, sweeps) =>
  status.done ? null : (status.problem ?? sweeps.find((one) => one.sweep === sweep)?.reason);

export function deploymentsCard(deployments, sweeps) {
  const why = (one) => whyDown(one, sweeps);
  const columns = [
    { name: "Deployment", class: "name", get: (one) => one.name },
    { name: "Serves", get: (one) => one.spec?.model },
    { name: "Servers", get: (one) => one.replicas.length },
    deployments.some(why) && { name: "Reason", class: "prose", get: why, show: (one) => reasonView(why(one)) },
    { name: "Address", class: "prose", get: (one) => `${location.origin}/serve/${one.name}/v1/predict` },
    { name: "Sweep", get: (one) => one.sweep, show: (one) => one.sweep && sweepLink(one.sweep) },
  ];
  return card("Deployments", grid("Deployments", columns.filter(Boolean), deployments));
}

const EVENT_COLUMNS = [
  timeColumn("Time", (one) => one.time),
  { name: "Event", class: "prose fill", get: (one) => one.what },
  { name: "By", get: (one) => one.by },
];

/** The newest rollout, as `bonfire rollout status` shows it. */
export function rolloutCard({ model, alias, version, before, state, share, shadow, all, checks, events }) {
  const checkTile = ({ name, count: against, limit, proven }) => [
    { errors: "Failed", time: "Slower", predictions: "Different predictions" }[name],
    against,
    `${proven ? "proven" : "not proven"} below ${percent(limit)}`,
  ];
  const content = [
    h("p", {}, modelLink(model, version), " instead of ", modelLink(model, before), ` as ${alias}`),
    tiles([
      state === "running" && ["Share of the requests", `${share} %`, shadow && `clients get the predictions of version ${before}`],
      ["Requests compared", all.requests],
      ...(all.requests > 0 ? checks.map(checkTile) : []),
    ]),
    all.example && facts([["Last error of the new version", reasonView(all.example.error)]]),
    grid("Events", EVENT_COLUMNS, events.toReversed()),
  ];
  return card("Canary release", content, badge(state));
}

/** What the labels say about the new model of a retraining. */
function comparisonOf({ comparison, data, served, not_compared }) {
  if (!comparison) return not_compared && `not compared: ${not_compared}`;
  const rows = count(data.held_out_rows, "row");
  return `${comparison.metric} ${number(comparison.new)}, version ${served} has ${number(comparison.served)} (${rows})`;
}

const RETRAINING_COLUMNS = [
  { name: "Deployment", class: "name", get: (one) => one.deployment },
  timeColumn("Started", (one) => one.started, { descends: true }),
  { name: "Cause", get: (one) => one.cause },
  { name: "Data", get: (one) => one.data && `${one.data.dataset.replace(/(@.{12}).*/, "$1")}, ${count(one.data.rows, "row")}` },
  { name: "Sweep", get: (one) => one.sweep, show: (one) => one.sweep && sweepLink(one.sweep) },
  { name: "Result", get: comparisonOf },
  { name: "Version", get: (one) => one.version },
  { name: "State", get: (one) => one.reason ?? one.state },
];

export function retrainingsCard(deployments) {
  const all = deployments.flatMap((of) => of.retrainings.map((one) => ({ ...one, deployment: of.name })));
  return all.length > 0 && card("Retrainings", table("Retrainings", RETRAINING_COLUMNS, all, { sort: "-Started", size: 10 }));
}
