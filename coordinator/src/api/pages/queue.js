// The queue: who runs on which GPU, who waits and why, and the GPU hours of each user.

import { choices } from "./dom.js";
import { distinct, duration } from "./format.js";
import { card, empty, heading, select, sweepLink, tiles, trialLink } from "./parts.js";
import { call } from "./requests.js";
import { commandColumns } from "./runs.js";
import { table, timeColumn } from "./table.js";

/** No token can have these names. */
const [EVERYBODY, FLEET] = ["all users", "the fleet"];

const userOf = (one) => one.owner ?? one.user ?? FLEET;
const USER = { name: "User", get: userOf };
const GPUS = { name: "GPUs", get: (one) => one.gpus, descends: true };
const PRIORITY = { name: "Priority", class: "minor", get: (one) => one.priority, descends: true };

export const timeOf = (one) => duration(one.seconds) + (one.limit_seconds ? ` of ${duration(one.limit_seconds)}` : "");

export const useTile = (queue) =>
  queue.gpus > 0 ? ["GPUs in use", `${queue.gpus_used} / ${queue.gpus}`] : ["Slots in use", `${queue.slots_used} / ${queue.slots}`];

const RUNNING = [
  { name: "Trial", class: "name", get: (one) => one.trial, show: (one) => trialLink(one.trial) },
  USER,
  GPUS,
  { name: "Worker", get: (one) => one.worker },
  { name: "Devices", get: (one) => one.devices.join(", ") },
  PRIORITY,
  { name: "Time", class: "number", get: (one) => one.seconds, show: timeOf, descends: true },
  { name: "Progress", get: (one) => one.progress },
];

const WAITING = [
  { name: "Position", get: (one) => one.position, show: (one) => (one.after ? "–" : one.position) },
  { name: "Sweep", class: "name", get: (one) => one.sweep, show: (one) => sweepLink(one.sweep) },
  USER,
  GPUS,
  PRIORITY,
  timeColumn("Submitted", (one) => one.submitted, { class: "minor" }),
  { name: "Reason", class: "prose", get: (one) => one.reason + (one.kept.length > 0 ? `; kept for it: ${one.kept.join(", ")}` : "") },
];

const USERS = [
  { ...USER, class: "name" },
  GPUS,
  { name: "Limit", get: (one) => one.gpus_max },
  { name: "GPU hours", get: (one) => Number(one.gpu_hours.toFixed(2)), descends: true },
];

export function queuePage() {
  let queue;

  function view() {
    const chosen = choices.get("user", EVERYBODY);
    const names = distinct([EVERYBODY, ...[...queue.running, ...queue.waiting, ...queue.users].map(userOf).sort(), chosen]);
    const list = (title, columns, rows, none, sort) => {
      const shown = rows.filter((one) => chosen === EVERYBODY || userOf(one) === chosen);
      return card(title, table(title, [...columns, ...commandColumns(shown)], shown, { none: empty(none), sort }));
    };
    return [
      heading("Queue", { actions: select("User", "user", names, chosen) }),
      tiles([
        useTile(queue),
        ["Running trials", distinct(queue.running.map((one) => one.trial)).length],
        ["Waiting sweeps", queue.waiting.length],
      ]),
      list("Running", RUNNING, queue.running, "Nothing runs."),
      list("Waiting", WAITING, queue.waiting, "Nothing waits.", "Position"),
      list("Users", USERS, queue.users, "Nobody has used a GPU yet.", "-GPU hours"),
    ];
  }

  return { title: () => "Queue", load: async () => (queue = await call("/v1/queue")), view, isLive: () => true };
}
