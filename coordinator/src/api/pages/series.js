// Calculations for charts: which metrics belong together, smoothing, and the range of an axis.

import { byName } from "./format.js";

export const COLOURS = 6;

/** The CSS variable with the colour of a line. */
export const colour = (index) => `--line-${(index % COLOURS) + 1}`;

/** Matches the word of a key that names the training or validation rows, such as train.loss, val_loss or loss/eval. */
const SPLIT = /^(train|training|val|valid|validation|eval|test)[./_ -]|[./_ -](train|training|val|valid|validation|eval|test)$/i;

/** The name of a metric without the rows on which it was measured. */
export const stem = (key) => key.replace(SPLIT, "");
const isSplit = (key, words) => words.test(SPLIT.exec(key)?.[0] ?? "");

export const isSystem = (key) => /^system[./]/.test(key);

const TECHNICAL = /^(lr\b|learning_rate|grad_norm|epoch$|(global_)?step$|rows\.|total_flos|model\.parameters)|_per_second$|runtime$/;

/** Whether a metric describes the training itself rather than its result. */
export const isTechnical = (key) => isSystem(key) || TECHNICAL.test(stem(key));

/** Whether low or high values are good, as far as the name says: "minimize", "maximize" or null. */
export function likelyGoal(key) {
  if (/loss|error|perplexity|(^|[^a-z])(r?mse|mae|mape|wer)($|[^a-z])/i.test(key)) return "minimize";
  return /accuracy|precision|recall|reward|(^|[^a-z])(acc|auc|f1|r2|bleu|iou)($|[^a-z])/i.test(key) ? "maximize" : null;
}

/** Sorts keys by how much they say about the result: the objective, validation, the others, and technical ones. */
export function byInterest(keys, objective) {
  const rank = (key) => {
    if (key === objective) return 0;
    if (isTechnical(key)) return 5;
    if (isSplit(key, /val/i)) return 1;
    return isSplit(key, /train/i) ? 4 : likelyGoal(key) ? 2 : 3;
  };
  const isUsual = (key) => /^(loss|acc|accuracy)$/i.test(stem(key));
  return keys.toSorted((a, b) => rank(a) - rank(b) || isUsual(b) - isUsual(a) || byName(a, b));
}

/** Groups the keys that are one metric on different rows: [{ title, keys }], the most interesting first. */
export function grouped(keys, objective) {
  const groups = Map.groupBy(byInterest(keys, objective), stem);
  return [...groups].map(([name, members]) => ({ title: members.length > 1 ? name : members[0], keys: members }));
}

/** An exponential moving average. */
export function smooth(values, share) {
  let [sum, weight] = [0, 0];
  return values.map((value) => {
    if (!Number.isFinite(value)) return value;
    sum = sum * share + value * (1 - share);
    weight = weight * share + (1 - share);
    return sum / weight;
  });
}

/** Values at most this many times the width of the typical ones away from them are no outliers. */
const REACH = 1;

/** The lowest and the highest value. With `typical`, outliers are left out, except on the side of the `goal`. */
export function extent(values, { typical, goal } = {}) {
  const all = Float64Array.from(values).filter(Number.isFinite).sort();
  if (all.length === 0) return null;
  const at = (share) => all[Math.round(share * (all.length - 1))];
  // If it is known which values are good, the better three quarters are typical.
  const [low, high] = { minimize: [at(0), at(0.75)], maximize: [at(0.25), at(1)] }[goal] ?? [at(0.05), at(0.95)];
  if (!typical || all.length < 12 || low === high) return [at(0), at(1)];
  const reach = (high - low) * REACH;
  return [Math.max(at(0), low - reach), Math.min(at(1), high + reach)];
}

/** A range with a margin, which is never empty. */
export function padded([low, high], share) {
  // Values that differ only by rounding errors count as equal, because there are no numbers for ticks between them.
  const margin = high - low <= Math.abs(high) * 1e-9 ? Math.abs(low) * 0.1 || 1 : (high - low) * share;
  return [low - margin, high + margin];
}

/** The index of the value that is nearest to `wanted`, in an ascending list. */
export function nearest(values, wanted) {
  let [low, high] = [0, values.length - 1];
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (values[middle] < wanted) low = middle;
    else high = middle;
  }
  return wanted - values[low] <= values[high] - wanted ? low : high;
}

/** Returns a function that takes the pauses between the attempts of a trial out of a time. */
export function trainingClock(run) {
  const pauses = run.tags?.get("bonfire.pauses")?.split(" ") ?? [];
  const ranges = pauses.map((pause) => pause.split("-").map(Number));
  return (time) => ranges.reduce((rest, [start, end]) => rest - (Math.min(Math.max(time, start), end) - start), time);
}
