// Turns what a user types into the filter of runs, which has the syntax of MLflow.

import { Refused, quoted } from "./requests.js";

const QUOTED = /(?<!\w)(?:'[^']*'|"[^"]*"|`[^`]*`)/.source;
const DATE = /\d{4}-\d\d(?:-\d\d)?|today|yesterday/.source;
const TIME = /(?:\w+\.)?(?:start_time|end_time|created)/.source;
/** A word such as lr=0.1 is no condition, since it has neither a prefix nor quotes. */
const CONDITION = /[<>]|!=|\s=|=\s|\b(metric|param|parameter|tag|attribute|attr|run|dataset)s?\.\S+=|=''|\s(i?like\s*''|in\s*\(|is\s+(not\s+)?null)/i;
const OPERATORS = { since: ">=", after: ">", before: "<", until: "<=" };

/** The start of a day or a month in the time zone of the browser, and the start of the next one. */
function period(text) {
  const now = new Date();
  const daysAgo = ["today", "yesterday"].indexOf(text.toLowerCase());
  const [year, month, day] = daysAgo < 0 ? text.split("-").map(Number) : [now.getFullYear(), now.getMonth() + 1, now.getDate() - daysAgo];
  const start = new Date(year, month - 1, day ?? 1);
  if (daysAgo < 0 && start.getMonth() !== month - 1) throw new Refused(`${text} is no date; write it as in 2026-01-31`);
  return [start, day === undefined ? new Date(year, month) : new Date(year, month - 1, day + 1)].map(Number);
}

function dateCondition(field, operator, date) {
  const [start, end] = period(date);
  const bound = { ">=": `>= ${start}`, ">": `>= ${end}`, "<": `< ${start}`, "<=": `< ${end}` }[operator];
  return `${field} ${bound ?? `>= ${start} and ${field} < ${end}`}`;
}

function conditions(part) {
  const dated = new RegExp(`^(${TIME})\\s*([<>]=?|=)\\s*['"]?(${DATE})['"]?$`, "i").exec(part);
  if (dated) return dateCondition(...dated.slice(1));
  if (CONDITION.test(part.replaceAll(new RegExp(QUOTED, "g"), "''"))) return part;
  const words = part.matchAll(new RegExp(`(?:(since|after|before|until)\\s+)?(${DATE})(?!\\S)|(${QUOTED})|\\S+`, "gi"));
  return [...words].flatMap(([word, side, date, phrase]) => {
    if (date) return dateCondition("start_time", OPERATORS[side?.toLowerCase()], date);
    if (/^(or|not)$/i.test(word)) throw new Refused(`the filter has no ${word}; to find that word, put it in quotes`);
    // lr=0.1 must not find lr=0.15.
    const end = !phrase && /.=./.test(word) ? " %" : "%";
    return `text ILIKE ${quoted(`%${phrase?.slice(1, -1) ?? word}${end}`)}`;
  });
}

/** Parts that are joined by "and" are conditions, or plain words and dates. Throws `Refused` for a date that does not exist. */
export function runFilter(typed) {
  const parts = typed.replaceAll(new RegExp(`(${QUOTED})|\\s+and\\s+`, "gi"), (_, text) => text ?? "\0").split("\0");
  return parts.flatMap((part) => conditions(part.trim())).join(" and ");
}
