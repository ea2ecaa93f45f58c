// The forms for a key as a whole: create it, replace its values, set its lifetime, and delete it.

import { button, controls, make, say, textField } from "./dom.js";
import { addition, fieldChanges, scoreOf } from "./types.js";
import { editable, fields, textValue } from "./values.js";

// The limit of a plain value. A larger set or map is no starting point for one.
const VALUE_BYTES = 2 ** 20;

const textBox = (id) => make("textarea", { id, rows: "3", spellcheck: "false", dir: "ltr" });

const seconds = (id, placeholder, label = "Expires in seconds") => [
  make("label", { for: id }, label),
  textField(id, { class: "seconds", inputmode: "numeric", placeholder }),
];

function checked(json) {
  try {
    JSON.parse(json);
  } catch (error) {
    throw new Error("This is not JSON: " + error.message);
  }
  return json;
}

function firstMembers(text) {
  const insert = text.split("\n").filter((line) => line !== "");
  if (insert.length === 0) throw new Error("A set needs at least one member.");
  return JSON.stringify({ insert });
}

function firstFields(json) {
  const all = checked(json).trimStart().startsWith("{") ? fields(json) : [];
  if (all.length === 0) throw new Error('A map needs a JSON object with at least one field, such as {"name": "Ada"}.');
  return fieldChanges(all.map(([name, value]) => [name, `{"set":${value}}`]));
}

function firstScores(json) {
  const all = checked(json).trimStart().startsWith("{") ? Object.entries(JSON.parse(json)) : [];
  if (all.length === 0) throw new Error('A sorted set needs a JSON object with at least one member, such as {"ada": 10}.');
  return JSON.stringify({ scores: Object.fromEntries(all.map(([name, score]) => [name, { set: scoreOf(String(score)) }])) });
}

// For each kind of new value: what to type, and the method and body that create it.
const KINDS = {
  text: ["Any text", "POST", (text) => `{"value":${textValue(text)}}`],
  JSON: ["Any JSON value", "POST", (json) => `{"value":${checked(json)}}`],
  counter: ["The initial value", "PATCH", (text) => addition(text.trim() || "0")],
  set: ["The members, one per line", "PATCH", firstMembers],
  map: ["The fields, as a JSON object", "PATCH", firstFields],
  "sorted set": ["The members and their scores, as a JSON object", "PATCH", firstScores],
};

export function creation(record) {
  const [box, [ttlLabel, ttl]] = [textBox("first-value"), seconds("ttl", "never")];
  const hint = make("label", { for: box.id }, KINDS.text[0]);
  const kind = make("select", { id: "kind", onchange: () => say(hint, KINDS[kind.value][0]) },
    Object.keys(KINDS).map((name) => make("option", {}, name)));
  const create = record.handler(() => {
    const [, method, body] = KINDS[kind.value];
    return record.send(method, body(box.value), { ttl: ttl.value.trim(), headers: { "if-none-match": "*" } });
  });
  return make("div", { class: "create" },
    make("div", { class: "line" }, make("label", { for: kind.id }, "Create it as"), kind),
    hint, box,
    controls(create, ttlLabel, ttl, make("button", { id: "create", class: "strong" }, "Create")));
}

// The form that replaces all values by a plain one. A text is edited as text, and keeps its media type.
export function edit(record) {
  const [first, all] = [record.values[0], record.values.length];
  const text = first.cut ? null : editable(first.text);
  const box = textBox("merged");
  box.value = text?.text ?? (first.cut || first.bytes > VALUE_BYTES ? "" : first.text);
  const asJson = make("input", { id: "as-json", type: "checkbox", checked: text === null });
  asJson.addEventListener("change", () => {
    try {
      box.value = asJson.checked ? text.store(box.value) : editable(checked(box.value))?.text ?? box.value;
    } catch {
      // What is not JSON is a text already.
    }
  });
  const [ttlLabel, ttl] = seconds("ttl", record.secondsLeft() === "" ? "never" : "unchanged");
  const write = record.handler(() => {
    const json = asJson.checked ? checked(box.value) : text.store(box.value);
    const question = all > 1 ? `Replace all ${all} values with the merged one?` : "Replace the value with this one?";
    return record.replace(json, { ttl: ttl.value.trim(), expires: record.end() }, question, box.value, all > 1 ? "Merge" : "Write");
  });
  return make("details", { class: "merge" },
    make("summary", {}, all > 1 ? "Merge by hand" : "Edit"),
    make("label", { for: box.id }, all > 1 ? "The plain value that replaces all of them" : "The value that replaces it"),
    box,
    make("div", { class: "line end" },
      make("label", { class: "check", hidden: text === null }, asJson, "as JSON"), ttlLabel, ttl,
      button(all > 1 ? "Write the merged value" : "Write", write, { class: "strong" })));
}

export function lifetime(record) {
  const left = record.secondsLeft();
  const [label, ttl] = seconds("lifetime", left === "" ? "never" : String(left), "Lifetime of the key in seconds");
  const renew = (to) => record.handler(() => {
    if (to() === "") throw new Error("Enter the number of seconds until the key expires.");
    return record.send("PATCH", "{}", { ttl: to() });
  });
  return controls(renew(() => ttl.value.trim()), label, ttl, make("button", { id: "renew" }, "Renew"),
    record.values.some((one) => one.expires) ? button("Make permanent", renew(() => "none"), { id: "permanent" }) : null,
    button("Delete the key", record.handler(() => record.delete()), { id: "delete" }));
}
