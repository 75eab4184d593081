// Tables that are sorted, filtered and shown by pages.

import { choices, h } from "./dom.js";
import { byName, number, text } from "./format.js";
import { button, empty, searchField, when } from "./parts.js";

export const PAGE_ROWS = 100;

/** A column that says how long ago something was. */
export const timeColumn = (name, get, more) => ({ name, get, show: (row) => when(get(row)), ...more });

/** The digits after the decimal point, with that point and an exponent. */
const fraction = (value) => number(value).replace(/^-?\d+|^[^\d]+$/, "");

/** A column with only numbers is aligned by the decimal point. Returns its longest fraction, or null for other columns. */
function longestFraction(column, rows) {
  const values = rows.map(column.get).filter((value) => value !== undefined && value !== null);
  if (column.show || values.length === 0 || values.some((value) => typeof value !== "number")) return null;
  return values.map(fraction).reduce((a, b) => (b.length > a.length ? b : a));
}

function cell(column, row, longest) {
  const value = column.get(row);
  const isNumber = typeof value === "number" && !column.show;
  const content = column.show ? column.show(row) : text(value);
  const attributes = {
    key: column.id ?? column.name,
    class: [column.class, longest !== null && "number", isNumber && !Number.isFinite(value) && "bad"].filter(Boolean).join(" ") || null,
    title: isNumber ? String(value) : typeof content === "string" && content.length > 30 && content,
    // The style sheet appends this text invisibly.
    "data-padding": longest && isNumber && Number.isFinite(value) && longest.slice(fraction(value).length),
  };
  return h("td", attributes, content);
}

/**
 * A table of rows in their given order.
 * columns: [{ name, get(row), id?, show?(row), head?, class?, descends? }]. `descends`: the first click sorts in descending order.
 * Columns with a `head` show that instead of their name, and cannot be sorted.
 * order: { id, isDescending, change(id, isDescending) }.
 */
export function grid(label, columns, rows, { key, order, isChosen } = {}) {
  const fractions = columns.map((column) => longestFraction(column, rows));
  const header = (column, index) => {
    const id = column.id ?? column.name;
    const isSorted = order?.id === id;
    const sort = () => order.change(id, isSorted ? !order.isDescending : Boolean(column.descends));
    const attributes = {
      key: id,
      scope: "col",
      class: [column.class, fractions[index] !== null && "number"].filter(Boolean).join(" ") || null,
      "aria-sort": isSorted && (order.isDescending ? "descending" : "ascending"),
    };
    return h("th", attributes, column.head ?? (order ? button(column.name, sort) : column.name));
  };
  const line = (row) =>
    h(
      "tr",
      { key: key?.(row), class: isChosen?.(row) && "chosen" },
      columns.map((column, index) => cell(column, row, fractions[index])),
    );
  const content = [h("thead", {}, h("tr", {}, columns.map(header))), h("tbody", {}, rows.map(line))];
  return h("div", { class: "scroll", role: "region", "aria-label": label, tabindex: 0 }, h("table", { "aria-label": label }, content));
}

/** The number of the page that the address names, from 1. */
export const chosenPage = (name) => Math.max(1, Math.floor(Number(choices.get(name))) || 1);

/** Says which rows are shown, with buttons for the other pages. Unusable buttons are not `disabled`, since they would lose the focus. */
export function pager(page, total, go, size = PAGE_ROWS) {
  if (total <= size) return null;
  const last = Math.ceil(total / size);
  const step = (label, to) => {
    const isUsable = to >= 1 && to <= last && to !== page;
    return button(label, () => isUsable && go(to), { "aria-disabled": String(!isUsable) });
  };
  const [from, to, all] = [(page - 1) * size + 1, Math.min(total, page * size), total].map((n) => n.toLocaleString("en"));
  const steps = [step("First", 1), step("Previous", page - 1), step("Next", page + 1), step("Last", last)];
  return h("div", { class: "pager" }, h("span", { role: "status" }, `${from} to ${to} of ${all}`), steps);
}

function sorted(rows, { get }, isDescending) {
  const isMissing = (row) => Number.isNaN(get(row) ?? NaN);
  const compare = (a, b) => (typeof a === "number" && typeof b === "number" ? a - b : byName(text(a), text(b)));
  // Rows without a value, or with NaN, come last in both directions.
  return rows.toSorted((a, b) => isMissing(a) - isMissing(b) || (isDescending ? -1 : 1) * compare(get(a), get(b)));
}

/** The order that the address names as `name`, such as "-Started" for a descending one. */
export function chosenOrder(name, defaultOrder, change) {
  const chosen = choices.get(name, defaultOrder);
  return {
    id: chosen.replace(/^-/, ""),
    isDescending: chosen.startsWith("-"),
    change: (id, isDescending) => change(isDescending ? `-${id}` : id),
  };
}

const choiceName = (label, name) => `${label.toLowerCase()}.${name}`;

/** The rows that contain the text in the filter of the table with this label. */
export function matching(label, columns, rows) {
  const filter = choices.get(choiceName(label, "filter"), "").toLowerCase();
  const matches = (row) => columns.some((column) => text(column.get(row)).toLowerCase().includes(filter));
  return filter === "" ? rows : rows.filter(matches);
}

/** A table that has all of its rows, and sorts and filters them itself. `sort`: the default order. `none`: shown if there are no rows. */
export function table(label, columns, rows, { sort = "", none = empty("There are none."), size = PAGE_ROWS, ...options } = {}) {
  if (rows.length === 0) return none;
  const [sortName, filterName, pageName] = ["sort", "filter", "page"].map((name) => choiceName(label, name));
  const order = chosenOrder(sortName, sort, (chosen) => choices.set({ [sortName]: chosen, [pageName]: null }));
  let shown = matching(label, columns, rows);
  const column = columns.find((one) => (one.id ?? one.name) === order.id);
  if (column) shown = sorted(shown, column, order.isDescending);
  const page = Math.max(1, Math.min(chosenPage(pageName), Math.ceil(shown.length / size)));
  const field = (rows.length > 10 || choices.get(filterName)) && searchField(`Filter ${label.toLowerCase()}`, filterName, { [pageName]: null });
  return h(
    "div",
    {},
    field && h("div", { class: "tools" }, field),
    grid(label, columns, shown.slice((page - 1) * size, page * size), { ...options, order }),
    shown.length === 0 && empty("No row contains that."),
    pager(page, shown.length, (to) => choices.set({ [pageName]: to }), size),
  );
}
