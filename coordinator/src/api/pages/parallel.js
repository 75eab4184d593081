// Parallel coordinates: an axis for each parameter and for the objective, and a line for each trial. Dragging along an axis selects.

import { choices, h, redraw } from "./dom.js";
import { cssValue, figure } from "./figure.js";
import { byName, distinct, number, text } from "./format.js";
import { button, quiet, trialPath } from "./parts.js";
import { extent } from "./series.js";

const [HEIGHT, TOP, BOTTOM] = [260, 30, 12];
/** Minimum distance between two axes in pixels. */
const AXIS_WIDTH = 110;
/** A shorter drag, as a share of the axis, is a click, which clears the selection of the axis. */
const DRAG_MIN = 0.015;

/** The drag that is under way: { key, from, to }, with positions from 0 to 1. */
let drag = null;

/** Whether numbers span so many powers of ten that they need a logarithmic axis. */
export const isWide = ([low, high]) => low > 0 && high / low > 20;

const isKnown = (value) => value !== null && value !== undefined;

/** A selection of texts is their list. */
function textScale(values) {
  const texts = distinct(values.map(text)).sort(byName);
  const position = (value) => (texts.length < 2 ? 0.5 : texts.indexOf(text(value)) / (texts.length - 1));
  return {
    position,
    marks: (texts.length <= 12 ? texts : [texts[0], texts.at(-1)]).map((one) => [position(one), one]),
    between: (from, to) => texts.filter((one) => from <= position(one) && position(one) <= to),
    contains: (selection, value) => selection.includes(text(value)),
  };
}

/** A selection of numbers is its two ends. One that reaches an end of the axis also has the later trials beyond that end. */
function numberScale(values) {
  const [low, high] = extent(values) ?? [0, 0];
  const [scale, unscale] = isWide([low, high]) ? [Math.log, Math.exp] : [Number, Number];
  const position = (value) => (low === high ? 0.5 : (scale(value) - scale(low)) / (scale(high) - scale(low)));
  const valueAt = (share) => Number(unscale(scale(low) + share * (scale(high) - scale(low))).toPrecision(9));
  return {
    position: (value) => Math.min(1, Math.max(0, position(Number(value)) || 0)),
    marks: distinct([low, high]).map((value) => [position(value), number(value)]),
    between: (from, to) => [from <= 0 || low === high ? -Infinity : valueAt(from), to >= 1 || low === high ? Infinity : valueAt(to)].map(String),
    contains: ([from, to], value) => Number(from) <= value && value <= Number(to),
  };
}

/** The axes of the parameters and of the objective. The address has the selection of each under its `key`. */
export function axesOf(metric, names, trials) {
  const axis = (key, name, get) => {
    const values = trials.map(get).filter(isKnown);
    const scale = values.some((value) => typeof value !== "number") ? textScale(values) : numberScale(values);
    const selection = drag?.key === key ? dragged(scale) : choices.all(key);
    return { key, name, get, selection, ...scale };
  };
  const ofParameter = (name) => axis(`select.${name}`, name.split(".").at(-1), (trial) => trial.parameters[name]);
  return [...names.map(ofParameter), axis("select", metric, (trial) => trial.value)];
}

function dragged(scale) {
  const [from, to] = [Math.min(drag.from, drag.to), Math.max(drag.from, drag.to)];
  return to - from < DRAG_MIN ? [] : scale.between(from, to);
}

export const isSelected = (axes, trial) =>
  axes.every(({ selection, get, contains }) => selection.length === 0 || (isKnown(get(trial)) && contains(selection, get(trial))));

const y = (share) => HEIGHT - BOTTOM - share * (HEIGHT - TOP - BOTTOM);

/** The area of an axis in which one drags, and the mark of its selection. */
function brush(axis, x) {
  const { key, selection, position } = axis;
  const shareAt = ({ clientY, target }) => {
    const share = (y(0) - (clientY - target.ownerSVGElement.getBoundingClientRect().top)) / (y(0) - y(1));
    return Math.min(1, Math.max(0, share));
  };
  const onpointerdown = (event) => {
    event.target.setPointerCapture(event.pointerId);
    drag = { key, from: shareAt(event), to: shareAt(event) };
  };
  const onpointermove = (event) => {
    if (drag?.key !== key) return;
    drag.to = shareAt(event);
    redraw();
  };
  const onlostpointercapture = () => {
    const changes = { [key]: dragged(axis), "trials.page": null };
    drag = null;
    choices.set(changes);
  };
  const bar = (width, [from, to], more) =>
    h("rect", { x, y: y(to), width, height: y(from) - y(to), transform: `translate(${-width / 2})`, ...more });
  const ends = drag?.key === key ? extent([drag.from, drag.to]) : extent(selection.map(position));
  return [
    ends && bar(12, [ends[0] - 0.01, ends[1] + 0.01], { fill: cssValue("--busy"), opacity: 0.3 }),
    bar(24, [-0.05, 1.05], { class: "brush", "data-axis": key, fill: "transparent", onpointerdown, onpointermove, onlostpointercapture }),
  ];
}

/** `shown`: the trials that the selection and the table's filter leave. `colourOf(trial)`: a CSS variable, or undefined for a grey line. */
export function parallel(title, axes, trials, shown, colourOf) {
  // Horizontal positions are in percent, so that the drawing fits every width.
  const x = (index) => 1 + (index * 98) / (axes.length - 1);
  const path = (trial) => {
    const point = ({ get, position }, index) => isKnown(get(trial)) && `${x(index).toFixed(2)},${y(position(get(trial))).toFixed(1)}`;
    return `M${axes.map(point).filter(Boolean).join("L")}`;
  };
  const stroke = (d, colour, more) => h("path", { d, fill: "none", stroke: colour, "vector-effect": "non-scaling-stroke", ...more });
  const grey = cssValue("--quiet");
  // The table has the same links for the keyboard.
  const line = (trial) => {
    const [d, colour] = [path(trial), colourOf(trial)];
    return h(
      "a",
      { key: trial.number, href: trialPath(trial.trial), tabindex: -1 },
      h("title", {}, `trial ${trial.number}`),
      colour ? stroke(d, cssValue(colour), { "stroke-width": 1.75 }) : stroke(d, grey, { opacity: 0.35 }),
      stroke(d, "transparent", { "stroke-width": 6 }),
    );
  };
  const label = (index, top, content, more) => {
    const side = index === axes.length - 1 ? { dx: -5, "text-anchor": "end" } : { dx: 5 };
    const halo = { stroke: cssValue("--surface"), "stroke-width": 3, "paint-order": "stroke" };
    return h("text", { x: `${x(index)}%`, y: top, fill: "currentColor", "font-size": 11, ...halo, ...side, ...more }, content);
  };

  const [lines, others] = [trials.filter((trial) => shown.has(trial)), trials.filter((trial) => !shown.has(trial))];
  const content = [
    h(
      "svg",
      { viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: "none" },
      stroke(others.map(path).join(""), grey, { opacity: 0.07 }),
      lines.toSorted((a, b) => Boolean(colourOf(a)) - Boolean(colourOf(b)) || b.place - a.place).map(line),
    ),
    axes.map((axis, index) => [
      h("line", { x1: `${x(index)}%`, x2: `${x(index)}%`, y1: y(0), y2: y(1), stroke: "currentColor", "stroke-opacity": 0.5 }),
      label(index, 12, axis.name, { dx: 0, "font-weight": 600 }),
      axis.marks.map(([at, mark]) => label(index, y(at) + 4, mark)),
      brush(axis, `${x(index)}%`),
    ]),
  ];
  const style = { "min-width": `${(axes.length + 1) * AXIS_WIDTH}px` };
  const name = `Parameters and ${axes.at(-1).name} of ${lines.length} trials`;
  const svg = h("svg", { class: "parallel", width: "100%", height: HEIGHT, style, role: "group", "aria-label": name }, content);
  const drawing = (element) => ({ width: element.querySelector("svg").clientWidth, height: HEIGHT, content });

  const clear = () => choices.set(Object.fromEntries(axes.map(({ key }) => [key, null])));
  const actions = axes.some(({ selection }) => selection.length > 0)
    ? [quiet(`${lines.length} of ${trials.length}`), button("Clear", clear, { class: "small" })]
    : h("span", { class: "quiet minor" }, "Drag along an axis to select");
  return figure(title, h("div", { class: "sideways" }, svg), { drawing, actions });
}
