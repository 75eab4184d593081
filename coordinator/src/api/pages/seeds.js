// Runs that differ only in their seed, as one line with a band.

import { choices } from "./dom.js";
import { byName, count } from "./format.js";
import { toggle } from "./parts.js";
import { nearest } from "./series.js";

const SEED = /(?:[\w.-]*[._-])?(?:seed|random[_-]state)/.source;
const [SEED_NAME, SEED_ARGUMENT] = [new RegExp(`^${SEED}$`, "i"), new RegExp(`(\\s${SEED})[= ]\\d+(?!\\S)`, "gi")];

export const BAND_NOTE = "mean over seeds, as far as all have come; band: lowest to highest";
export const averagesSeeds = () => choices.get("seeds") === "1";
export const seedsToggle = () => toggle("Mean over seeds", "seeds");
export const isSeed = (name) => SEED_NAME.test(name);

/** A text that is the same for two lists of [name, value] if only their seeds differ. */
export const withoutSeed = (pairs) => JSON.stringify(pairs.filter(([name]) => !isSeed(name)).sort(([a], [b]) => byName(a, b)));

/** The same for runs with their `provenance`. A run without a seed, or with unknown files, equals no other run. */
export function seedKey({ id, params, tags, provenance }) {
  if (!provenance || !(provenance.trial || [...params.keys()].some(isSeed))) return id;
  const { source, data, packages, settings, variables } = provenance;
  const files = provenance.no_files ? [provenance.no_files, tags.get("bonfire.sweep")] : (source.files ?? source.commit);
  const groups = [data, packages, settings, variables].map((group) => withoutSeed(Object.entries(group ?? {})));
  return JSON.stringify([withoutSeed([...params]), source.command?.replaceAll(SEED_ARGUMENT, "$1"), source.image, files, groups]);
}

/** The value of a line at an x within its range. */
function valueAt({ x, y }, at) {
  const near = nearest(x, at);
  if (x[near] === at) return y[near];
  const other = near + Math.sign(at - x[near]);
  return y[near] + ((y[other] - y[near]) * (at - x[near])) / (x[other] - x[near]);
}

/** Only the range that all lines have: a mean of fewer runs would jump. */
function meanLine(lines) {
  const [first] = lines;
  const x = first.x.filter((at) => lines.every((one) => at >= one.x[0] && at <= one.x.at(-1)));
  if (lines.length === 1 || x.length === 0) return lines;
  const values = x.map((at) => lines.map((one) => valueAt(one, at)));
  const named = (name) => name && `${name} (mean of ${count(lines.length, "run")})`;
  return {
    ...first,
    name: named(first.name),
    label: named(first.label),
    href: undefined,
    x,
    y: values.map((all) => all.reduce((a, b) => a + b) / all.length),
    band: values.map((all) => [Math.min(...all), Math.max(...all)]),
  };
}

/** Replaces the lines that have the same `seedKey` by their mean, in the style of the first one. */
export function meanLines(series) {
  const drawn = series.filter((one) => one.x.length > 0);
  return [...Map.groupBy(drawn, (one) => one.seedKey).values()].flatMap(meanLine);
}
