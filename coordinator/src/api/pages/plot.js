// The drawing area of a chart: uPlot, with faint lines, single points, marks for NaN, a read-out, and keys.

import { build, h, patch } from "./dom.js";
import { cssValue } from "./figure.js";
import { number } from "./format.js";
import { swatch } from "./parts.js";
import { extent, nearest, padded } from "./series.js";

const { uPlot } = window;
/** A point this many pixels from the pointer can be clicked. */
const NEAR = 12;
/** Opacity of the lines of weak trials, of training lines beside those of validation, and of bands. */
const [FAINT, PALE, BAND] = [0.28, 0.45, 0.18];

/** Distances between ticks. Those of uPlot end at 1e32, below the values of a loss that diverges. */
const INCREMENTS = Array.from({ length: 340 }, (_, i) => [1, 2, 5].map((digit) => Number(`${digit}e${i - 32}`))).flat();

/** uPlot draws these. The others are too many for it, or do not have ascending x values. */
const isLine = (one) => !one.faint && !one.points;

/** Values for the y axis to fit. Faint lines do not count, so that it fits the good trials, but no other line is cut off completely. */
function fitted({ series, typical, goal, fitsEach, log }) {
  const strong = typical && series.some((one) => !one.faint) ? series.filter((one) => !one.faint) : series;
  const lists = strong.map((one) => one.band?.flat() ?? one.y).map((values) => (log ? values.map(Math.log10) : values));
  if (fitsEach) return lists.flatMap((values) => extent(values, { typical, goal }) ?? []);
  const best = (values) => extent(values, { typical })?.[goal === "maximize" ? 1 : 0];
  return [...(extent(lists.flat(), { typical, goal }) ?? []), ...lists.map(best)];
}

/** The ends of both axes. */
export function ranges(chart) {
  const { series, zoom, texts, log, logX } = chart;
  if (zoom) return { x: zoom.slice(0, 2), y: zoom.slice(2) };
  const range = (values, isLog, share) => padded(extent(values) ?? [0, 1], share).map((end) => (isLog ? 10 ** end : end));
  const xs = series.flatMap((one) => (logX ? one.x.map(Math.log10) : one.x));
  return { x: texts ? [-0.5, texts.length - 0.5] : range(xs, logX, 0.02), y: range(fitted(chart), log, 0.06) };
}

function tickText(value) {
  if (value === null) return "";
  const [size, short] = [Math.abs(value), (part) => Number(part.toPrecision(10))];
  if (size >= 1e12 || (size < 1e-4 && size > 0)) return short(value).toExponential();
  const [unit, mark] = size >= 1e9 ? [1e9, "G"] : size >= 1e6 ? [1e6, "M"] : size >= 1e3 ? [1e3, "k"] : [1, ""];
  return short(value / unit) + mark;
}

/** Round values on a logarithmic axis, also if it spans less than a power of ten. */
function logTicks(_plot, _axis, low, high) {
  const [from, to] = [Math.floor(Math.log10(low)), Math.ceil(Math.log10(high))];
  const stride = Math.ceil((to - from) / 6);
  const powers = Array.from({ length: to - from + 1 }, (_, i) => from + i).filter((power) => power % stride === 0);
  const ticks = (digits) =>
    powers.flatMap((power) => digits.map((digit) => Number(`${digit}e${power}`))).filter((at) => at >= low && at <= high);
  const found = [[1], [1, 2, 5], [1, 2, 3, 4, 5, 6, 7, 8, 9]].map(ticks).find((all) => all.length >= 3);
  const digits = 2 + Math.max(0, Math.ceil(-Math.log10(high / low - 1)));
  return found ?? [0.1, 0.5, 0.9].map((share) => Number((low + (high - low) * share).toPrecision(digits)));
}

export class Plot {
  constructor(element) {
    this.element = element;
    this.readout = build(h("div", { class: "readout" }));
    this.ticks = {};
    element.append(this.readout);
    element.onkeydown = (event) => this.press(event);
    element.onblur = () => this.plot?.setCursor({ left: -10, top: -10 });
    new ResizeObserver(() => this.draw()).observe(element);
  }

  /** Takes the arguments of `chart`. Drawing waits for the layout, so that many charts need only one. */
  show(chart) {
    this.chart = chart;
    if (this.plot) queueMicrotask(() => this.draw());
  }

  draw() {
    const { clientWidth: width, clientHeight: height } = this.element;
    if (width === 0) return;
    const { series, x, y, texts, log, logX, zoom, typical } = this.chart;
    // Pale lines are drawn first, and the first line last, so that it is on top.
    const lines = series
      .filter(isLine)
      .reverse()
      .sort((a, b) => Boolean(b.pale) - Boolean(a.pale));
    const styles = lines.map((one) => [one.colour, one.dash, one.pale]);
    const layout = JSON.stringify([width, height, x, y, texts, log, logX, cssValue("--text"), styles]);
    const sum = (values) => values.reduce((total, value, i) => total + (Number.isFinite(value) ? value : 1) * (i + 1), 0);
    const content = JSON.stringify([zoom, typical, series.map((one) => [one.colour, sum(one.x), sum(one.y), sum(one.band?.flat() ?? [])])]);
    if (layout === this.layout && content === this.content) return;
    const tables = lines.map((one) => [one.x, one.y.map((value) => (this.isDrawable(value) ? value : null))]);
    const data = tables.length > 0 ? uPlot.join(tables) : [[]];
    this.ranges = ranges(this.chart);
    if (layout === this.layout) {
      this.plot.setData(data);
    } else {
      this.plot?.destroy();
      this.plot = new uPlot(this.options(width, height, lines), data, this.element);
      this.plot.ctx.canvas.setAttribute("role", "img");
      this.plot.ctx.canvas.setAttribute("aria-label", `${y} by ${x}`);
      this.plot.over.onclick = () => this.open();
    }
    [this.layout, this.content] = [layout, content];
  }

  isDrawable(value) {
    return Number.isFinite(value) && (!this.chart.log || value > 0);
  }

  options(width, height, lines) {
    const { x, texts, log, logX, stepped } = this.chart;
    const font = `11px ${getComputedStyle(this.element).fontFamily}`;
    const axis = (name, isLog, label = tickText) => ({
      font,
      stroke: cssValue("--quiet"),
      grid: { show: name === "y", stroke: cssValue("--border"), width: 1, filter: (_, ticks) => ticks },
      ticks: { show: false },
      gap: 4,
      filter: (_, ticks) => ticks,
      ...(isLog && { splits: logTicks }),
      incrs: INCREMENTS,
      values: (_, ticks) => (this.ticks[name] = ticks.map((at) => [at, label(at)])).map(([, text]) => text),
    });
    const xAxis = { ...axis("x", logX, texts && ((at) => texts[at] ?? "")), size: 20, label: x, labelFont: font, labelSize: 14 };
    if (["step", "trial"].includes(x)) xAxis.incrs = INCREMENTS.filter((increment) => increment >= 1);
    if (texts) xAxis.splits = () => [...texts.keys()].filter((at) => at % Math.ceil((texts.length * 80) / width) === 0);
    const size = (_, labels) => 12 + 6.6 * Math.max(3, ...(labels ?? []).map((label) => label.length));
    const line = (one) => ({
      stroke: cssValue(one.colour),
      width: one.pale ? 1 : 1.75,
      alpha: one.pale ? PALE : 1,
      dash: one.dash?.map((length) => length * devicePixelRatio),
      points: { show: false },
      ...(stepped && { paths: uPlot.paths.stepped({ align: 1 }) }),
    });
    const scale = (name, isLog) => ({ time: false, distr: isLog ? 3 : 1, range: () => this.ranges[name] });
    return {
      width,
      height,
      padding: [8, 12, 0, 0],
      legend: { show: false },
      scales: { x: scale("x", logX), y: scale("y", log) },
      axes: [xAxis, { ...axis("y", log), size, space: 32 }],
      series: [{}, ...lines.map(line)],
      cursor: {
        y: false,
        points: { show: false },
        drag: { x: true, y: true, uni: 24, dist: 6, setScale: false },
        bind: { dblclick: () => () => this.chart.setZoom(null) },
      },
      hooks: {
        drawAxes: [() => this.paint(this.faintShapes())],
        draw: [() => this.paint(this.marks())],
        setCursor: [() => this.read()],
        setSelect: [() => this.zoomToSelection()],
      },
    };
  }

  /** The position of a point in the drawing area, in CSS pixels. */
  place(x, y) {
    return [this.plot.valToPos(x, "x"), this.plot.valToPos(y, "y")];
  }

  /** An SVG path through the points of a line, with gaps where it has no value. */
  path(one) {
    let [text, isPenDown] = ["", false];
    one.y.forEach((value, i) => {
      const isDrawable = this.isDrawable(value);
      if (isDrawable) {
        const [left, top] = this.place(one.x[i], value).map((at) => at.toFixed(1));
        text += !isPenDown ? `M${left},${top}h0` : this.chart.stepped ? `H${left}V${top}` : `L${left},${top}`;
      }
      isPenDown = isDrawable;
    });
    return text;
  }

  /** Shapes are the attributes of SVG paths. All faint lines are one shape, so that thousands can be drawn quickly. */
  faintShapes() {
    const d = this.chart.series.filter((one) => one.faint && !one.points).map((one) => this.path(one));
    const bands = this.chart.series.filter((one) => one.band && !one.faint).map((one) => this.band(one));
    return [{ d: d.join(""), stroke: cssValue("--quiet"), "stroke-width": 1, opacity: FAINT }, ...bands];
  }

  band({ x, band, colour }) {
    const shown = [...x.keys()].filter((i) => band[i].every((value) => this.isDrawable(value)));
    const edge = (side) => shown.map((i) => this.place(x[i], band[i][side]));
    return { d: shown.length > 0 ? `M${[...edge(0), ...edge(1).reverse()].join("L")}z` : "", fill: cssValue(colour), opacity: BAND };
  }

  /** Dots for points that no line reaches, and crosses at the upper or lower edge for values that are not finite. */
  marks() {
    const bottom = this.plot.bbox.height / uPlot.pxRatio;
    const shapes = this.chart.series.flatMap((one) => {
      let [dots, crosses, lastCross] = ["", "", -Infinity];
      one.y.forEach((value, i) => {
        if (this.isDrawable(value)) {
          const isAlone = one.points || !(this.isDrawable(one.y[i - 1]) || this.isDrawable(one.y[i + 1]));
          if (isAlone) dots += `M${this.place(one.x[i], value)}h0.01`;
        } else if (!Number.isFinite(value)) {
          const left = this.plot.valToPos(one.x[i], "x");
          if (Math.abs(left - lastCross) < 14) return;
          crosses += `M${left - 3},${value === -Infinity ? bottom - 8 : 2}l6,6m0,-6l-6,6`;
          lastCross = left;
        }
      });
      const style = dots + crosses && { stroke: cssValue(one.colour), opacity: one.faint ? 0.45 : 1 };
      return [
        { ...style, d: dots, "stroke-width": one.faint ? 5 : 7 },
        { ...style, d: crosses, "stroke-width": 1.5 },
      ];
    });
    return shapes.filter((shape) => shape.d);
  }

  paint(shapes) {
    const { ctx, bbox } = this.plot;
    ctx.save();
    ctx.clip(new Path2D(`M${bbox.left},${bbox.top}h${bbox.width}v${bbox.height}h${-bbox.width}z`));
    ctx.transform(uPlot.pxRatio, 0, 0, uPlot.pxRatio, bbox.left, bbox.top);
    ctx.setLineDash([]);
    for (const shape of shapes) {
      Object.assign(ctx, { strokeStyle: shape.stroke, lineWidth: shape["stroke-width"], globalAlpha: shape.opacity, lineCap: "round" });
      if (shape.fill) Object.assign(ctx, { fillStyle: shape.fill }).fill(new Path2D(shape.d));
      else ctx.stroke(new Path2D(shape.d));
    }
    ctx.restore();
  }

  /** Shows the values of all lines at the pointer, and of the nearest other point. */
  read() {
    const { left, top } = this.plot.cursor;
    this.target = null;
    if (!(left >= 0)) return patch(this.readout, []);
    const at = this.plot.posToVal(left, "x");
    const { series, x, texts } = this.chart;
    let distanceMin = NEAR;
    for (const one of series) {
      for (const i of one.points ? one.x.keys() : [nearest(one.x, at)]) {
        const [pointLeft, pointTop] = this.place(one.x[i], one.y[i]);
        const distance = Math.hypot(pointLeft - left, pointTop - top);
        if (distance < distanceMin) [distanceMin, this.target] = [distance, { one, i }];
      }
    }
    const found = series.filter(isLine).map((one) => ({ one, i: nearest(one.x, at) }));
    if (this.target && !isLine(this.target.one)) found.push(this.target);
    if (found.length === 0) return patch(this.readout, []);
    const xText = (value) => texts?.[value] ?? number(value);
    const shared = found.map(({ one, i }) => one.x[i]).reduce((a, b) => (Math.abs(b - at) < Math.abs(a - at) ? b : a));
    const row = ({ one, i }) => {
      const name = h(
        "span",
        {},
        one.names?.[i] ?? one.name,
        one.x[i] !== shared && h("span", { class: "quiet" }, ` at ${xText(one.x[i])}`),
      );
      return h("div", { class: one === this.target?.one && "near" }, swatch(one.colour), name, h("b", {}, number(one.y[i] ?? NaN)));
    };
    patch(this.readout, [h("div", { class: "quiet" }, `${x} ${xText(shared)}`), found.map(row)]);
    this.readout.classList.toggle("left", left > this.plot.over.clientWidth / 2);
    this.plot.over.style.cursor = this.href() ? "pointer" : "crosshair";
  }

  href() {
    return this.target && (this.target.one.hrefs?.[this.target.i] ?? this.target.one.href);
  }

  /** Follows the link of the point at the pointer. uPlot does not pass on the click that ends a drag. */
  open() {
    if (this.href()) location.href = this.href();
  }

  zoomToSelection() {
    const { left, top, width, height } = this.plot.select;
    if (width < 2 || height < 2) return;
    this.plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
    this.zoom([left, left + width], [top + height, top]);
  }

  /** Zooms to an area, given in pixels. */
  zoom(lefts, tops) {
    const [x, y] = [lefts.map((at) => this.plot.posToVal(at, "x")), tops.map((at) => this.plot.posToVal(at, "y"))];
    const isWide = ([low, high]) => high - low > Math.abs(high) * 1e-7;
    if (isWide(x) && isWide(y)) this.chart.setZoom([...x, ...y]);
  }

  /** The arrow keys move the read-out from point to point, + zooms in there, and Escape zooms out. */
  press(event) {
    if (!this.plot || event.ctrlKey || event.metaKey || event.altKey) return;
    const { clientWidth: width, clientHeight: height } = this.plot.over;
    const { left } = this.plot.cursor;
    if (event.key === "Escape") this.chart.setZoom(null);
    const middle = left >= 0 ? left : width / 2;
    if (event.key === "+") this.zoom([middle / 2, (middle + width) / 2], [height, 0]);
    if (!["ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) return;
    event.preventDefault();
    const points = this.chart.series.filter((one) => !one.faint).flatMap((one) => one.x.map((x, i) => this.place(x, one.y[i])));
    const visible = points.filter(([at]) => at >= 0 && at <= width).sort((a, b) => a[0] - b[0]);
    const next = {
      ArrowLeft: visible.findLast(([at]) => left < 0 || at < left - 2),
      ArrowRight: visible.find(([at]) => at > left + 2),
      Home: visible[0],
      End: visible.at(-1),
    }[event.key];
    // Screen readers only announce the read-out once keys are used.
    this.readout.setAttribute("role", "status");
    if (next) this.plot.setCursor({ left: next[0], top: Number.isFinite(next[1]) ? next[1] : 0 });
  }

  /** The chart as SVG, with a legend below it. */
  drawing() {
    const [x, y, width, height] = ["left", "top", "width", "height"].map((name) => this.plot.bbox[name] / uPlot.pxRatio);
    const named = this.chart.series.filter((one) => !one.faint);
    const stroke = (one) => ({
      stroke: cssValue(one.colour),
      opacity: one.pale && PALE,
      "stroke-width": 1.75,
      "stroke-dasharray": one.dash?.join(" "),
    });
    const shapes = [...this.faintShapes(), ...named.filter(isLine).map((one) => ({ d: this.path(one), ...stroke(one) })), ...this.marks()];
    const text = (left, top, anchor, content) => h("text", { x: left, y: top, "text-anchor": anchor }, content);
    const content = [
      this.ticks.y.map(([value, label]) => {
        const top = y + this.plot.valToPos(value, "y");
        return [h("path", { d: `M${x},${top}h${width}`, stroke: cssValue("--border") }), text(x - 6, top + 4, "end", label)];
      }),
      this.ticks.x.map(([value, label]) => text(x + this.plot.valToPos(value, "x"), y + height + 15, "middle", label)),
      text(x + width / 2, y + height + 30, "middle", this.chart.x),
      h(
        "svg",
        { x, y, width, height, fill: "none", "stroke-linecap": "round" },
        shapes.map((shape) => h("path", shape)),
      ),
      named.map((one, i) => {
        const top = this.plot.height + 10 + 16 * i;
        return [h("path", { d: `M${x},${top}h20`, ...stroke(one) }), text(x + 26, top + 4, "start", one.name)];
      }),
    ];
    return { width: this.plot.width, height: this.plot.height + 16 * named.length + 8, content };
  }
}
