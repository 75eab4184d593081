// Charts of lines and points, drawn by uPlot.

import { choices, h } from "./dom.js";
import { figure } from "./figure.js";
import { count, number } from "./format.js";
import { button, swatch } from "./parts.js";
import { Plot, ranges } from "./plot.js";
import { extent, padded } from "./series.js";

const plots = new WeakMap();

/** Says where the values of lines are NaN or infinite. */
function invalidNote(series, xLabel) {
  const invalid = series.filter((one) => !one.y.every(Number.isFinite));
  const describe = (one) => {
    const first = one.y.findIndex((value) => !Number.isFinite(value));
    const word = one.y.slice(first).some(Number.isFinite) ? "first at" : "from";
    return `${one.name}: ${number(one.y[first] ?? "NaN or ∞")} ${word} ${xLabel} ${number(one.x[first])}`;
  };
  const more = invalid.length > 3 ? `; and ${invalid.length - 3} more` : "";
  return invalid.length > 0 && h("p", { class: "note bad" }, `× ${invalid.slice(0, 3).map(describe).join("; ")}${more}`);
}

/** Unlike a line, a point that is outside the axis leaves no trace. */
function outsideNote(series, options) {
  const values = series.filter((one) => one.points).flatMap((one) => one.y);
  if (values.length === 0) return null;
  const [low, high] = ranges({ ...options, series }).y;
  const outside = values.filter((value) => value < low || value > high).length;
  return (
    outside > 0 &&
    h("p", { class: "note" }, `${count(outside, "point")} outside the axis${options.typical ? "; tick Outliers to see all" : ""}`)
  );
}

/** Buttons that switch lines off and on, in all charts of the page. Lines with the same `group` share a button. */
function legend(series, hidden) {
  const groups = Map.groupBy(
    series.filter((one) => !one.faint),
    (one) => one.group ?? one.name,
  );
  const entry = ([group, [first]]) => {
    const content = [swatch(first.colour), h("span", {}, first.label ?? first.name), first.value !== undefined && h("b", {}, first.value)];
    return button(content, () => choices.toggle("hide", group), { key: group, "aria-pressed": String(!hidden.includes(group)) });
  };
  return h("div", { class: "legend" }, [...groups].map(entry));
}

/**
 * series: [{ name, x: [], y: [], colour }], with ascending `x`. A series may also have:
 * - `dash`, `pale` or `faint` for its line. Faint ones are not in the legend.
 * - `points`: it has no line, and `x` in any order. `names` and `hrefs` then describe each point; otherwise `href` is its link.
 * - `band`: [low, high] for each x.
 * - `group`, `label` and `value` for the legend.
 *
 * options: { x, y }, the names of the axes, and perhaps:
 * - `texts`: labels for the x values 0, 1, 2 and so on.
 * - `typical`: the y axis leaves out outliers, of all lines together or, with `fitsEach`, of each. `goal` says which values are good.
 * - `log`, `logX`, `stepped`, `height`, `note` and `actions`.
 */
export function chart(title, series, options) {
  const hidden = choices.all("hide");
  const zoomName = `zoom.${title}`;
  // A zoom only applies to the axes in which it was made.
  const axes = `${options.x}/${options.y}/${Boolean(options.log)}`;
  const [zoomAxes, ...ends] = choices.all(zoomName);
  const zoom = zoomAxes === axes && ends.length === 4 && ends.map(Number).every(Number.isFinite) ? ends.map(Number) : null;
  const setZoom = (range) => choices.set({ [zoomName]: range && [axes, ...range.map((end) => Number(end.toPrecision(9)))] });
  const shown = series.filter((one) => one.x.length > 0 && !hidden.includes(one.group ?? one.name));
  const draw = (element) => {
    if (!plots.has(element)) plots.set(element, new Plot(element));
    plots.get(element).show({ ...options, series: shown, zoom, setZoom });
  };
  const label = `${options.y} by ${options.x}`;
  const content = [
    h("div", { class: "plot", role: "group", "aria-label": label, tabindex: 0, draw, style: { height: `${options.height ?? 220}px` } }),
    (series.length > 1 || !series[0]?.points) && legend(series, hidden),
    invalidNote(shown, options.x),
    !zoom && outsideNote(shown, options),
    options.log &&
      shown.some((one) => one.y.some((value) => value <= 0)) &&
      h("p", { class: "note" }, "A log scale leaves out 0 and negative values."),
    options.note && h("p", { class: "note" }, options.note),
  ];
  const reset = (event) => {
    event.target.closest("figure").querySelector(".plot").focus();
    setZoom(null);
  };
  return figure(title, content, {
    drawing: (element) => plots.get(element.querySelector(".plot")).drawing(),
    actions: [zoom && button("Reset zoom", reset, { class: "small" }), options.actions],
  });
}

/** A small curve without axes. */
export function sparkline(values, label) {
  const finite = values?.filter(Number.isFinite) ?? [];
  if (finite.length < 2) return null;
  const [low, high] = padded(extent(finite), 0.08);
  const point = (value, i) => `${((i * 100) / (finite.length - 1)).toFixed(1)},${(((high - value) * 100) / (high - low)).toFixed(1)}`;
  const attributes = { class: "sparkline", viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label };
  return h("svg", attributes, h("polyline", { points: finite.map(point).join(" ") }));
}
