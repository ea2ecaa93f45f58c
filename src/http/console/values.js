// Renders a plain value: JSON as a collapsible tree, an image as an image, and text or long JSON in pages.

import { make, say, visible } from "./dom.js";

// The most characters of JSON that is shown unchanged, and as a tree.
const IN_A_LINE = 60;
const IN_A_TREE = 4000;
// Deeper levels get no further indentation, which would multiply the size of the text.
const INDENTED_LEVELS = 12;
// A page has 20 lines. A long line counts once for every 100 characters.
const PAGE = /(?:[^\n]{1,100}\n?|\n){1,20}/gu;

const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/gs;

// Builds the tree from the text, since parsing would round large numbers.
function tree(json) {
  const tokens = json.match(TOKENS);
  let at = 0;
  const next = () => tokens[at++];
  const comma = () => (tokens[at] === "," ? next() : "");
  const node = (name) => {
    const opening = next();
    if (opening !== "{" && opening !== "[") return make("div", {}, name + visible(opening) + comma());
    const [closing, parts] = [opening === "{" ? "}" : "]", []];
    while (tokens[at] !== closing) parts.push(node(opening === "{" ? visible(next()) + next() + " " : ""));
    const end = next() + comma();
    if (parts.length === 0) return make("div", {}, name + opening + end);
    return make("details", { open: true }, make("summary", {}, name + opening), ...parts, make("div", { class: "end" }, end));
  };
  return make("div", { class: "tree", dir: "ltr" }, node(""));
}

// The items of a JSON array as text. For an object they are its names and values in turn.
export function items(json) {
  const all = [];
  let [depth, start] = [0, 0];
  for (const { 0: token, index } of json.matchAll(TOKENS)) {
    if (depth === 1 && ",:]}".includes(token)) all.push(json.slice(start, index).trim());
    depth += "{[".includes(token) - "}]".includes(token);
    if (depth === 1 && ",:[{".includes(token)) start = index + 1;
  }
  return all.filter((item) => item !== "");
}

// The fields of a JSON object, each a name and its value as text.
export const fields = (json) => items(json).flatMap((item, at, all) => (at % 2 === 0 ? [[JSON.parse(item), all[at + 1]]] : []));

// Reads the form in which JSON shows a value that is not JSON; null for any other value.
export function typed(text) {
  if (!text.trimStart().startsWith("{")) return null;
  try {
    const { type, base64, ...others } = JSON.parse(text);
    const isMedia = typeof type === "string" && /^(?=.*\/)[\t -~]{1,1024}$/.test(type) && type === type.trim();
    const bytes = atob(base64);
    return isMedia && btoa(bytes) === base64 && Object.keys(others).length === 0 ? { type, bytes, base64 } : null;
  } catch {
    return null;
  }
}

// The bytes of a value as text; null unless they are UTF-8 without control characters.
function decoded({ type, bytes }) {
  if (/charset=(?!"?utf-?8)/i.test(type)) return null;
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes, (c) => c.charCodeAt(0)));
    return /[\0-\b\v\f\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

// The JSON that stands for a text with this media type.
export function textValue(text, type = "text/plain; charset=utf-8") {
  const bytes = Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte));
  return JSON.stringify({ type, base64: btoa(bytes.join("")) });
}

// A string or a text value for a text box: its `text`, and how to `store` an edited one in the same form. Null for any other value.
export function editable(json) {
  const plain = typed(json);
  const text = plain !== null ? decoded(plain) : json.trimStart().startsWith('"') ? JSON.parse(json) : null;
  if (text === null) return null;
  // A text box turns every line end into LF.
  const end = text.includes("\r") ? "\r\n" : "\n";
  const inBox = text.replace(/\r\n?/g, "\n");
  if (inBox.replaceAll("\n", end) !== text) return null;
  const encode = (edited) => (plain === null ? JSON.stringify(edited) : textValue(edited, plain.type));
  return { text: inBox, store: (edited) => encode(edited.replaceAll("\n", end)) };
}

// JSON with one item on each line. Numbers and strings keep their text.
function indented(json) {
  let depth = 0;
  return json.match(TOKENS).map((token, at, all) => {
    const [opens, closes] = ["{[".includes(token), "}]".includes(all[at + 1])];
    depth += opens - closes;
    if (token === "," || opens !== closes) return token + "\n" + "  ".repeat(Math.min(depth, INDENTED_LEVELS));
    return token === ":" ? ": " : token;
  }).join("");
}

function isDocument(text) {
  try {
    return JSON.parse(text) instanceof Object;
  } catch {
    return false;
  }
}

// Long JSON as `text` for reading. The `note` tells a string from its content.
export function readable(json) {
  if (!json.trimStart().startsWith('"')) return { text: indented(json) };
  const text = JSON.parse(json);
  return isDocument(text) ? { text: indented(text), note: "JSON in a string" } : { text, note: "a string" };
}

export function paged({ text, note }, pager) {
  const place = make("pre", { dir: "ltr" });
  pager.show(text.match(PAGE) ?? [""], 1, ([page]) => say(place, page.split("\n").map(visible).join("\n")));
  return make("div", { class: "paged" },
    make("div", { class: "line paging", hidden: !note && pager.pages === 1 }, make("span", { class: "quiet" }, note), pager.controls), place);
}

export function element({ text, cut }, pager) {
  const plain = cut ? null : typed(text);
  if (plain !== null && /^image\/[a-z0-9.+-]+$/i.test(plain.type)) {
    return make("img", { alt: "The value, a picture", src: `data:${plain.type};base64,${plain.base64}` });
  }
  if (plain !== null && (/^text\//i.test(plain.type) || decoded(plain) !== null)) {
    return paged({ text: new TextDecoder().decode(Uint8Array.from(plain.bytes, (c) => c.charCodeAt(0))) }, pager);
  }
  if (cut || text.length <= IN_A_LINE) return paged({ text }, pager);
  return text.length <= IN_A_TREE && isDocument(text) ? tree(text) : paged(readable(text), pager);
}
