// Parallel coordinates: an axis for each parameter and for the objective, and a line for each trial.

import { h } from "./dom.js";
import { cssValue, figure } from "./figure.js";
import { byName, distinct, number, text } from "./format.js";
import { extent } from "./series.js";

const [HEIGHT, TOP, BOTTOM] = [260, 30, 12];
/** Minimum distance between two axes in pixels. */
const AXIS_WIDTH = 110;

/** Whether numbers span so many powers of ten that they need a logarithmic axis. */
export const isWide = ([low, high]) => low > 0 && high / low > 20;

/** An axis from 0 to 1. */
function axis(name, values) {
  const known = values.filter((value) => value !== null && value !== undefined);
  if (known.some((value) => typeof value !== "number")) {
    const texts = distinct(known.map(text)).sort(byName);
    const position = (value) => (texts.length < 2 ? 0.5 : texts.indexOf(text(value)) / (texts.length - 1));
    return { name, position, marks: (texts.length <= 12 ? texts : [texts[0], texts.at(-1)]).map((one) => [position(one), one]) };
  }
  const [low, high] = extent(known) ?? [0, 0];
  const scale = isWide([low, high]) ? Math.log : (value) => value;
  const position = (value) => (low === high ? 0.5 : (scale(value) - scale(low)) / (scale(high) - scale(low)));
  return { name, position, marks: distinct([low, high]).map((value) => [position(value), number(value)]) };
}

/** trials: [{ parameters, value }]. `colourOf(trial)`: a CSS variable, or undefined for a faint line. */
export function parallel(title, metric, names, trials, colourOf) {
  const valuesOf = (trial) => [...names.map((name) => trial.parameters[name]), trial.value];
  const rows = trials.map(valuesOf);
  const axes = [...names, metric].map((name, index) =>
    axis(
      name,
      rows.map((row) => row[index]),
    ),
  );
  // Horizontal positions are in percent, so that the drawing fits every width.
  const x = (index) => 1 + (index * 98) / (axes.length - 1);
  const y = (share) => HEIGHT - BOTTOM - share * (HEIGHT - TOP - BOTTOM);
  const path = (trial) => {
    const point = (value, index) =>
      value !== null && value !== undefined && `${x(index).toFixed(2)},${y(axes[index].position(value)).toFixed(1)}`;
    return `M${valuesOf(trial).map(point).filter(Boolean).join("L")}`;
  };
  const lines = (found, colour, more) =>
    h("path", { d: found.map(path).join(""), fill: "none", stroke: cssValue(colour), "vector-effect": "non-scaling-stroke", ...more });
  const label = (index, top, content, more) => {
    const side = index === axes.length - 1 ? { dx: -5, "text-anchor": "end" } : { dx: 5 };
    const halo = { stroke: cssValue("--surface"), "stroke-width": 3, "paint-order": "stroke" };
    return h("text", { x: `${x(index)}%`, y: top, fill: "currentColor", "font-size": 11, ...halo, ...side, ...more }, content);
  };
  const content = [
    h(
      "svg",
      { viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: "none" },
      lines(
        trials.filter((trial) => !colourOf(trial)),
        "--quiet",
        { opacity: 0.25 },
      ),
      trials
        .filter(colourOf)
        .reverse()
        .map((trial) => lines([trial], colourOf(trial), { "stroke-width": 1.75 })),
    ),
    axes.map(({ name, marks }, index) => [
      h("line", { x1: `${x(index)}%`, x2: `${x(index)}%`, y1: y(0), y2: y(1), stroke: "currentColor", "stroke-opacity": 0.5 }),
      label(index, 12, index < names.length ? name.split(".").at(-1) : name, { dx: 0, "font-weight": 600 }),
      marks.map(([at, mark]) => label(index, y(at) + 4, mark)),
    ]),
  ];
  const style = { "min-width": `${(axes.length + 1) * AXIS_WIDTH}px` };
  const svg = h(
    "svg",
    { width: "100%", height: HEIGHT, style, role: "img", "aria-label": `Parameters and ${metric} of ${trials.length} trials` },
    content,
  );
  const drawing = (element) => ({ width: element.querySelector("svg").clientWidth, height: HEIGHT, content });
  return figure(title, h("div", { class: "sideways" }, svg), { drawing });
}
