// Numbers, times and names as texts.

/** Rounds a number to five digits. Tables show the exact value as a tooltip. */
export function number(value) {
  if (typeof value !== "number") return value === null || value === undefined ? "" : String(value);
  if (!Number.isFinite(value)) return String(value).replace("Infinity", "∞");
  const size = Math.abs(value);
  if (Number.isInteger(value) && size < 1e15) return String(value);
  const plain = String(Number(value.toPrecision(5)));
  const isShort = size < 1e6 && (size >= 1e-4 || (size >= 1e-6 && plain.length <= 9));
  return isShort ? plain : Number(value.toPrecision(4)).toExponential();
}

export function text(value) {
  return typeof value === "object" && value !== null ? JSON.stringify(value) : number(value);
}

/** MLflow stores parameters as texts. Those that a program has written for a number become numbers again, unlike 007 or 1.10. */
export function parameter(value) {
  const isNumber = String(Number(value)) === value || /^-?\d+\.0$|^-?\d(\.\d+)?e[-+]\d+$/.test(value);
  return isNumber ? Number(value) : value;
}

/** A program's output without the codes for a terminal's colours and cursor. */
// oxlint-disable-next-line no-control-regex
export const plain = (output) => output.replaceAll(/\x1b\[[0-?]*[ -/]*[@-~]/g, "");

export const count = (n, what) => `${n.toLocaleString("en")} ${what}${n === 1 ? "" : "s"}`;

export const percent = (share) => `${(share * 100).toFixed(share >= 0.0005 && share < 0.01 ? 1 : 0)} %`;

export function duration(seconds) {
  if (seconds < 59.5) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 3570) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Number((seconds / 3600).toFixed(seconds < 36_000 ? 1 : 0))} h` : `${Math.round(seconds / 86_400)} days`;
}

/** Such as "12 min ago". Times in the future, or more than 30 days ago, are dates. */
export function age(date) {
  const seconds = (Date.now() - date) / 1000;
  if (seconds < -60 || seconds > 30 * 86_400) return date.toLocaleDateString(undefined, { dateStyle: "medium" });
  return seconds < 60 ? "just now" : `${duration(seconds < 3600 ? seconds : seconds - (seconds % 3600))} ago`;
}

export function bytes(size) {
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (size >= 999.5 && unit < 4) {
    size /= 1000;
    unit += 1;
  }
  return `${unit === 0 ? Math.round(size) : size.toPrecision(3)} ${units[unit]}`;
}

const collator = new Intl.Collator(undefined, { numeric: true });

/** Compares names, so that run-9 comes before run-10. */
export const byName = collator.compare;

export const distinct = (values) => [...new Set(values)];

/** The metric of an objective, with the class that it is about, and with "last" or "mean" unless the best value counts. */
export const objectiveTitle = (objective) =>
  [objective.value, objective.metric, objective.class && `of "${objective.class}"`].filter(Boolean).join(" ");
