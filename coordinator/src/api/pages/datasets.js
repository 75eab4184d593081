// The pages of datasets: columns with their values, versions, and the sweeps that used them.

import { h } from "./dom.js";
import { bytes, duration, number } from "./format.js";
import { card, empty, heading, link, quiet, sweepLink, tiles } from "./parts.js";
import { call, escaped } from "./requests.js";
import { table, timeColumn } from "./table.js";

// A dataset with `tree` has unchanged files instead of rows.
const size = (dataset) => (dataset.tree ?? dataset).bytes;

export function datasetsPage() {
  let found;
  const columns = [
    { name: "Name", class: "name", get: (one) => one.name, show: (one) => link(`/datasets/${escaped(one.name)}`, one.name) },
    { name: "Rows", get: (one) => (one.tree ? null : one.rows), descends: true },
    { name: "Columns", get: (one) => (one.tree ? null : one.columns.length), descends: true },
    { name: "Files", get: (one) => one.tree?.files, descends: true },
    { name: "Size", class: "number", get: size, show: (one) => bytes(size(one)), descends: true },
    { name: "Versions", get: (one) => one.versions.length, descends: true },
    { name: "Source", get: (one) => one.source },
  ];
  const none = empty("There are no datasets yet. To add one:", "bonfire dataset add FILE");
  return {
    title: () => "Datasets",
    load: async () => (found = await call("/v1/datasets")),
    view: () => [heading("Datasets"), h("div", { class: "card" }, table("Datasets", columns, found, { sort: "Name", none }))],
  };
}

const [BINS, CHART_WIDTH] = [24, 144];

/** Dates are stored as seconds since 1970, in UTC. */
const dateText = (seconds) => new Date(Math.round(seconds) * 1000).toJSON()?.replace(/(T00:00:00)?\.000Z$/, "").replace("T", " ");

/** Returns a function that writes a value with as many digits as tell the bins of this width apart. */
function binText(column, width) {
  if (column.dates) return (value) => dateText(width > 86_400 ? value - (value % 86_400) : value);
  const digits = Math.min(20, Math.max(0, 1 - Math.floor(Math.log10(width))));
  return (value) => String(Number(value.toFixed(digits)));
}

/** Shares of the rows in bins of equal width, from points of the cumulative distribution. */
function histogram(column) {
  const points = column.distribution;
  const [low, high] = [points[0][0], points.at(-1)[0]];
  const shareUpTo = (value) => {
    const next = points.findIndex(([at]) => at > value);
    if (next < 0) return 1;
    if (next === 0) return 0;
    const [[from, fromShare], [to, toShare]] = [points[next - 1], points[next]];
    return fromShare + ((toShare - fromShare) * (value - from)) / (to - from);
  };
  const end = (bin) => low + ((high - low) * bin) / BINS;
  const text = binText(column, (high - low) / BINS);
  return Array.from({ length: BINS }, (_, bin) => {
    // The first bin includes the lowest value.
    const share = shareUpTo(end(bin + 1)) - (bin === 0 ? 0 : shareUpTo(end(bin)));
    return { value: `${text(end(bin))} to ${text(end(bin + 1))}`, count: share };
  });
}

function bars(parts, text) {
  const most = Math.max(...parts.map(({ count }) => count));
  const step = Math.max(2, Math.min(12, Math.floor(CHART_WIDTH / parts.length)));
  const bar = (part, index) => {
    const height = Math.max(1, (part.count / most) * 28);
    return h("rect", { x: index * step, y: 28 - height, width: step - 1, height, fill: "currentColor" }, h("title", {}, text(part)));
  };
  return h(
    "svg",
    { class: "histogram", width: parts.length * step, height: 28, role: "img", "aria-label": parts.map(text).join(", ") },
    parts.map(bar),
  );
}

/** A small bar chart of a column: the distribution of its numbers, or its most frequent values. */
function values(column) {
  if (column.distribution?.length > 1) {
    return bars(histogram(column), ({ value, count }) => `${value}: ${(count * 100).toFixed(1)} % of the rows`);
  }
  const top = (column.top ?? []).map(([value, count]) => ({ value, count }));
  if (top.length === 0) return "";
  const isNumeric = top.every(({ value }) => value !== "" && Number.isFinite(Number(value)));
  if (isNumeric) top.sort((a, b) => a.value - b.value);
  return bars(top, ({ value, count }) => `${column.dates ? dateText(value) : value}: ${count} rows`);
}

/** The checks of the newest version, with the number of rows that fail them. */
function checks(states, version) {
  const found = (states ?? []).find((state) => state.version === version)?.checks ?? [];
  if (found.length === 0) return null;
  const columns = [
    { name: "Check", get: (one) => one.check },
    { name: "Otherwise", get: (one) => one.otherwise },
    { name: "Rows that fail", get: (one) => one.failed },
    {
      name: "The first one",
      get: (one) =>
        Object.entries(one.first ?? {})
          .map(([key, value]) => `${key} = ${value}`)
          .join(", "),
    },
  ];
  return card("Checks", table("Checks", columns, found));
}

function statistic(name, field, asTime) {
  const show = (column) => {
    const value = column[field];
    if (typeof value !== "number") return "";
    return column.dates ? asTime(value) : number(Math.abs(value) < 1e5 ? value : Math.round(value));
  };
  return { name, class: "number", get: (column) => column[field], show };
}

function versionsCard({ name, version }, versions) {
  const open = (one) => link(`/datasets/${escaped(`${name}@${one.version}`)}`, one.version.slice(0, 12));
  const columns = [
    { name: "Version", class: "name", get: (one) => one.version, show: (one) => [open(one), one === versions.at(-1) && quiet(" newest")] },
    timeColumn("Added", (one) => one.added, { descends: true }),
    { name: "Rows", get: (one) => one.rows, descends: true },
    { name: "Size", class: "number", get: (one) => one.bytes, show: (one) => bytes(one.bytes), descends: true },
    { name: "Source", class: "minor", get: (one) => one.source },
  ];
  return card("Versions", table("Versions", columns, versions.toReversed(), { size: 10, isChosen: (one) => one.version === version }));
}

export function datasetPage(name) {
  const path = `/v1/datasets/${escaped(name)}`;
  let found, versions, sweeps, origin;
  async function load() {
    // Fails for tokens with the role `read`, which may not see sources.
    const source = call(`/v1/sources/${escaped(name.split("@")[0])}`).catch(() => null);
    [found, versions, sweeps, origin] = await Promise.all([call(path), call(`${path}/versions`), call(`${path}/sweeps`), source]);
  }
  const columns = [
    { name: "Column", class: "name", get: (column) => column.name },
    { name: "Kind", get: (column) => (column.dates ? "date" : column.kind) },
    { name: "Missing", get: (column) => column.nulls },
    statistic("Min", "min", dateText),
    statistic("Max", "max", dateText),
    statistic("Mean", "mean", dateText),
    statistic("Deviation", "std", duration),
    { name: "Different values", get: (column) => column.distinct },
    { name: "Values", get: (column) => (column.top ?? []).length, show: values },
  ];
  // Sweeps that join feature views use the joined rows, which are another dataset.
  const from = (use) => (use.dataset === found.name ? "" : ` of ${use.dataset}`);
  const use = (one) => h("li", {}, sweepLink(one.sweep), ` with version ${one.version.slice(0, 12)}${from(one)}`);
  const view = () => [
    heading(found.name, { above: [link("/datasets", "Datasets")], beside: quiet(`version ${found.version.slice(0, 12)}, from ${found.source}`) }),
    tiles([
      found.tree ? ["Kind", "unchanged files"] : ["Rows", found.rows.toLocaleString("en")],
      found.tree ? ["Files", found.tree.files.toLocaleString("en")] : ["Columns", found.columns.length],
      ["Size", bytes(size(found))],
    ]),
    found.tree ? null : card("Columns", table("Columns", columns, found.columns)),
    checks(origin?.states, found.version),
    versionsCard(found, versions),
    card("Used by", sweeps.length > 0 ? h("ul", {}, sweeps.map(use)) : empty("No sweep has used it.")),
  ];
  return { title: () => found.name, load, view };
}
