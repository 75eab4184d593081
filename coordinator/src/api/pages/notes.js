// The tags and the note of a run or trial, which users may change afterwards.

import { act, choices, h } from "./dom.js";
import { button, card, facts, fold, form, quiet } from "./parts.js";
import { MLFLOW, Refused, call } from "./requests.js";
import { readRun } from "./runs.js";

/** MLflow's own pages use the same tag. */
const NOTE = "mlflow.note.content";
const NOTE_MAX = 5000;
/** Other parts of the pages show these. */
const ELSEWHERE = /^(bonfire\.(sweep|trial|state|objective|command)|mlflow\.(runName|parentRunId|log-model\.history|note\.content))$/;
const isReserved = (key) => /^(bonfire|mlflow)\./.test(key);

/** The note as it was when its form was opened, or else null. The coordinator saves a note only over that one. */
let edited = null;

export function notesCard(run) {
  const [note, isOpen] = [run.tags.get(NOTE), run.mayChange && run.state !== "deleted"];
  const tags = [...run.tags].filter(([key]) => !ELSEWHERE.test(key) && key !== "bonfire.pauses");
  const change = (verb, key, value, replaces) => call(`${MLFLOW}/runs/${verb}-tag`, { run_id: run.id, key, value, replaces });
  const submit = (action) => (element) => act(() => action(element));
  const addTag = async (element) => {
    const [, key, value] = /^([^=]*)=?(.*)$/.exec(element.elements.tag.value).map((part) => part.trim());
    if (isReserved(key)) throw new Error("Tags that begin with bonfire. or mlflow. are reserved. Choose another name.");
    await change("set", key, value);
    element.reset();
  };
  const saveNote = async (element) => {
    try {
      await change("set", NOTE, element.elements.note.value.trim(), edited);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      // The page now shows the other note above the form, so the next try may replace it.
      edited = (await readRun(run.id)).tags.get(NOTE) ?? "";
      throw error;
    }
    element.closest("details").open = false;
  };
  const remove = (key) => button("×", () => act(() => change("delete", key)), { class: "small", "aria-label": `Remove the tag ${key}` });
  const row = ([key, value]) => [key, h("span", { class: "row" }, value || quiet("empty"), isOpen && !isReserved(key) && remove(key))];
  const tagField = h("input", { name: "tag", required: true, placeholder: "name or name=value", "aria-label": "New tag" });
  const isEditing = choices.all("open").includes("note");
  edited = isEditing ? (edited ?? note ?? "") : null;
  const noteField = h("textarea", { name: "note", rows: 4, maxlength: NOTE_MAX, "aria-label": "Note" }, edited);
  const forms = [
    form(tagField, "Add tag", submit(addTag)),
    fold("note", note ? "Edit the note" : "Add a note", () => form(noteField, "Save note", submit(saveNote), { class: "entry" })),
  ];
  if (!isOpen && !note && tags.length === 0) return null;
  return card("Tags and note", [note && h("p", { class: "written" }, note), tags.length > 0 && facts(tags.map(row)), isOpen && forms]);
}
