// Shows a value that is not plain, with the controls that change it.

import { button, clipped, controls, make, textField, visible } from "./dom.js";
import { entries, label } from "./entries.js";

// The most characters of a name that a screen reader speaks with a button.
const SPOKEN = 100;

export function addition(text) {
  if (!/^[+-]?\d+$/.test(text.trim())) throw new Error(`A whole number is required, such as 5 or -1, got "${visible(text)}".`);
  return `{"add":${BigInt(text)}}`;
}

// The body that changes fields. Each change is a name and JSON text.
export const fieldChanges = (changes) =>
  `{"fields":{${changes.map(([name, change]) => JSON.stringify(name) + ":" + change).join(",")}}}`;

const action = (verb, about, onclick) =>
  button(verb, onclick, { class: "plain-button " + verb.toLowerCase(), "aria-label": `${verb} ${clipped(label(about), SPOKEN)}` });

function counter(record, one) {
  const amount = textField("amount", { "aria-label": "Amount", placeholder: "1, or a negative number to subtract" });
  const add = record.handler(() => record.change(addition(amount.value || "1")));
  return [make("p", { class: "sum" }, one.text), controls(add, amount, make("button", { id: "add" }, "Add"))];
}

function set(record, one) {
  const member = textField("member", { "aria-label": "New member", placeholder: "a new member", required: true });
  const change = (body) => record.handler(() => record.change(JSON.stringify(body())));
  const actions = (name) => action("Remove", name, change(() => ({ remove: [name] })));
  return [
    ...entries(record, one, { actions }),
    controls(change(() => ({ insert: [member.value] })), member, make("button", { id: "insert" }, "Insert")),
  ];
}

function jsonOrString(text) {
  try {
    JSON.parse(text);
    return text;
  } catch (error) {
    if (/^\s*["[{]/.test(text)) throw new Error("This is not valid JSON: " + error.message);
    return JSON.stringify(text);
  }
}

function map(record, one) {
  const field = textField("field", { "aria-label": "Field", placeholder: "a field", required: true });
  const value = textField("field-value", { "aria-label": "Value of the field", placeholder: "JSON or text, or a number to add" });
  const change = (name, body) => record.handler(() => record.change(fieldChanges([[name(), body()]])));
  const edit = (name, text) => () => {
    [field.value, value.value] = [name, text];
    value.focus();
  };
  const choice = (name, text) => action("Choose", text, change(() => name, () => `{"set":${text}}`));
  const actions = (name, text) => [action("Edit", name, edit(name, text)), action("Remove", name, change(() => name, () => '{"remove":true}'))];
  const typed = (body) => change(() => field.value, body);
  const add = typed(() => addition(value.value));
  return [
    ...entries(record, one, { actions, choice }),
    controls(typed(() => `{"set":${jsonOrString(value.value)}}`), field, value,
      make("button", { id: "set" }, "Set"), button("Add", () => field.reportValidity() && add(), { id: "add" })),
  ];
}

export function scoreOf(text) {
  const word = text.trim().toLowerCase().replace(/^\+/, "");
  if (/^-?inf$/.test(word)) return word;
  if (word === "" || !Number.isFinite(Number(word))) throw new Error(`A number is required, such as 5 or -1.5, got "${visible(text)}".`);
  return Number(word);
}

function sortedSet(record, one) {
  const member = textField("member", { "aria-label": "Member", placeholder: "a member", required: true });
  const score = textField("score", { "aria-label": "Score", placeholder: "a score, or a number to add", required: true });
  const change = (name, step) => record.handler(() => record.change(JSON.stringify({ scores: { [name()]: step() } })));
  const typed = (how) => change(() => member.value, () => ({ [how]: scoreOf(score.value) }));
  const actions = (name) => action("Remove", name, change(() => name, () => ({ remove: true })));
  const add = typed("add");
  return [
    ...entries(record, one, { actions }),
    controls(typed("set"), member, score,
      make("button", { id: "set" }, "Set"), button("Add", () => member.reportValidity() && add(), { id: "add" })),
  ];
}

// Only Redis clients change lists and streams.
const VIEWS = { counter, set, map, sorted_set: sortedSet, list: entries, stream: entries };

export const changeable = (record, one) => make("div", { class: "typed" }, VIEWS[one.type](record, one));
