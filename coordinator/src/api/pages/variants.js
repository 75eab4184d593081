// The table of `bonfire compare` for the sweeps of an experiment. The coordinator words it.

import { h } from "./dom.js";
import { card, sweepLink } from "./parts.js";
import { Refused, address, call, orNull } from "./requests.js";
import { grid } from "./table.js";

/** `null` unless the experiment has several sweeps to compare. */
export async function readComparison(experiment) {
  try {
    const found = await orNull(call(address("/v1/comparison", { of: experiment })));
    return found?.rows.length > 1 ? found : null;
  } catch (error) {
    if (error instanceof Refused) return { tables: [], notes: [error.message] };
    throw error;
  }
}

export function comparisonCard({ tables: [table], notes }) {
  const column = (name, index) => ({
    id: String(index),
    name,
    get: (cells) => cells[index],
    show: (cells) => (index === 0 ? sweepLink(cells[0]) : cells[index]),
  });
  const rows = table && grid("Comparison", table.header.map(column), table.rows, { key: (cells) => cells[0] });
  return card("Comparison", [rows, notes.map((note) => h("p", {}, note))]);
}
