// What has made a trial or a run, and how the code of two trials differs.

import { h } from "./dom.js";
import { byName, count } from "./format.js";
import { card, code, facts, firstOf, fold, quiet, trialPath } from "./parts.js";
import { call, orNull } from "./requests.js";

/** The groups of facts that describe the inputs of a trial, besides its parameters. */
export const GROUPS = { source: "Source", data: "Data", packages: "Python packages", settings: "Settings", variables: "Variables" };
const [FILES_SHOWN, LINES_SHOWN] = [20, 300];

export const readProvenance = (trial) => call(`/v1${trialPath(trial)}/provenance`);

/** The same groups, as far as MLflow's client has logged them. */
function loggedProvenance({ owner, user, tags, datasets }) {
  const source = { owner: owner ?? user, command: tags.get("mlflow.source.name"), commit: tags.get("mlflow.source.git.commit") };
  const versions = [...Map.groupBy(datasets, ({ dataset }) => dataset.name)];
  return {
    source: Object.fromEntries(Object.entries(source).filter(([, value]) => value)),
    data: Object.fromEntries(versions.map(([name, uses]) => [name, uses.map((use) => use.dataset.digest).toSorted(byName).join(", ")])),
  };
}

export async function withProvenance(run) {
  const found = run.trial && (await orNull(readProvenance(run.trial)));
  return { ...run, provenance: found || loggedProvenance(run) };
}

export function provenanceView({ source, data, packages }) {
  const versions = Object.entries(packages).sort(([a], [b]) => byName(a, b));
  return [
    facts([
      ["Owner", source.owner],
      ["Command", source.command && code(source.command)],
      ["Folder", source.folder && code(source.folder)],
      ["Files", source.files],
      ["Named files", source["named files"]],
      ["Served files", source["served files"]],
      ["Commit", source.commit],
      ["Seed", source.seed],
      ["BONFIRE_SEED", source.BONFIRE_SEED],
      ["Image", source.image],
      ...Object.entries(data),
    ]),
    versions.length > 0 && fold("packages", count(versions.length, "Python package"), () => facts(versions)),
  ];
}

function fileDiff({ name, change, patch }) {
  const [lines, more] = firstOf(`lines.${name}`, patch?.match(/[^\n]*\n/g) ?? [], LINES_SHOWN);
  const line = (text) => h("span", { class: { "+": "good", "-": "bad", "@": "quiet" }[text[0]] }, text);
  return h(
    "div",
    { key: name, class: "entry" },
    h("div", { class: "row" }, h("h3", {}, name), quiet(change, patch === null && "; binary, or too large for a diff")),
    lines.length > 0 && h("pre", { tabindex: 0, role: "region", "aria-label": `Changes of ${name}` }, lines.map(line)),
    more,
  );
}

export function codeCard({ from, to, files, not_compared: why }, actions) {
  const [shown, more] = firstOf("changed", files, FILES_SHOWN);
  const summary = files.length > 0 ? `From ${from} (-) to ${to} (+): ${count(files.length, "file")}` : `${from} and ${to} have the same files.`;
  return card("Code", [h("p", { class: "quiet" }, why ? `Not compared: ${why}.` : summary), shown.map(fileDiff), more], actions);
}
