// Shows a counter, a set, a map or a sorted set, with the controls that change it.

import { button, controls, make, replace, say, textField, visible } from "./dom.js";
import { fields, items } from "./values.js";

// The most members or fields on the page, and the most characters of each.
const ENTRIES_SHOWN = 200;
const CHARACTERS_SHOWN = 300;

export function addition(text) {
  if (!/^[+-]?\d+$/.test(text.trim())) throw new Error(`A whole number is required, such as 5 or -1, got "${visible(text)}".`);
  return `{"add":${BigInt(text)}}`;
}

// The body that changes fields. Each change is a name and JSON text.
export const fieldChanges = (changes) =>
  `{"fields":{${changes.map(([name, change]) => JSON.stringify(name) + ":" + change).join(",")}}}`;

const code = (text, kind) =>
  make("code", { class: kind, dir: "ltr" }, visible(text.length > CHARACTERS_SHOWN ? text.slice(0, CHARACTERS_SHOWN) + " …" : text));

const action = (verb, about, onclick) =>
  button(verb, onclick, { class: "plain-button " + verb.toLowerCase(), "aria-label": `${verb} ${visible(about)}` });

// A list with a row for each name. A long one is cut, and can be filtered.
function entries(names, row) {
  const [list, note] = [make("ul", { class: "entries" }), make("p", { class: "note", role: "status" })];
  const filter = textField("filter", { "aria-label": "Filter", placeholder: "filter", oninput: () => fill() });
  const fill = () => {
    const matching = names.filter((name) => name.includes(filter.value));
    replace(list, matching.slice(0, ENTRIES_SHOWN).map((name) => make("li", {}, row(name))));
    say(note, list.childElementCount < names.length ? `${list.childElementCount} of ${names.length} are shown.` : "");
  };
  fill();
  return [list, note, names.length > ENTRIES_SHOWN ? make("div", { class: "line" }, filter) : null];
}

function counter(record, one) {
  const amount = textField("amount", { "aria-label": "Amount", placeholder: "1, or a negative number to subtract" });
  const add = record.handler(() => record.change(addition(amount.value || "1")));
  return [make("p", { class: "sum" }, one.text), controls(add, amount, make("button", { id: "add" }, "Add"))];
}

function set(record, one) {
  const member = textField("member", { "aria-label": "New member", placeholder: "a new member", required: true });
  const change = (body) => record.handler(() => record.change(JSON.stringify(body())));
  const row = (name) => [code(name, "content"), action("Remove", name, change(() => ({ remove: [name] })))];
  return [
    ...entries(JSON.parse(one.text), row),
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
  const [values, conflicts] = [new Map(fields(one.text)), new Map(fields(one.conflicts ?? "{}"))];
  const field = textField("field", { "aria-label": "Field", placeholder: "a field", required: true });
  const value = textField("field-value", { "aria-label": "Value of the field", placeholder: "JSON or text, or a number to add" });
  const change = (name, body) => record.handler(() => record.change(fieldChanges([[name(), body()]])));
  const edit = (name) => () => {
    [field.value, value.value] = [name, values.get(name)];
    value.focus();
  };
  const concurrent = (name) => make("div", { class: "concurrent" }, make("span", { class: "busy-text" }, "In conflict: "),
    items(conflicts.get(name)).flatMap((text) => [code(text, "value"), action("Choose", text, change(() => name, () => `{"set":${text}}`))]));
  const row = (name) => [
    code(name, "name"), code(values.get(name), "content"),
    action("Edit", name, edit(name)), action("Remove", name, change(() => name, () => '{"remove":true}')),
    conflicts.has(name) ? concurrent(name) : null,
  ];
  const typed = (body) => change(() => field.value, body);
  const add = typed(() => addition(value.value));
  return [
    // Fields in conflict come first, so that a long map does not hide them.
    ...entries([...new Set([...conflicts.keys(), ...values.keys()])], row),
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

// The highest score comes first.
function sortedSet(record, one) {
  const scores = new Map(fields(one.text).map(([name, score]) => [name, score.replaceAll('"', "")]));
  const number = (name) => Number(scores.get(name).replace("inf", "Infinity"));
  const member = textField("member", { "aria-label": "Member", placeholder: "a member", required: true });
  const score = textField("score", { "aria-label": "Score", placeholder: "a score, or a number to add", required: true });
  const change = (name, step) => record.handler(() => record.change(JSON.stringify({ scores: { [name()]: step() } })));
  const typed = (how) => change(() => member.value, () => ({ [how]: scoreOf(score.value) }));
  const row = (name) => [code(name, "name"), code(scores.get(name), "content"), action("Remove", name, change(() => name, () => ({ remove: true })))];
  const add = typed("add");
  return [
    ...entries([...scores.keys()].sort((a, b) => number(b) - number(a) || 0), row),
    controls(typed("set"), member, score,
      make("button", { id: "set" }, "Set"), button("Add", () => member.reportValidity() && add(), { id: "add" })),
  ];
}

export const changeable = (record, one) => make("div", { class: "changeable" }, { counter, set, map, sorted_set: sortedSet }[one.type](record, one));
