// Renders a value: long JSON as a collapsible tree, an image as an image, and plain text unchanged.

import { make, visible } from "./dom.js";

const SHOWN = 4000;
const IN_A_LINE = 60;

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

export function element(one) {
  const plain = one.cut || one.type ? null : typed(one.text);
  if (plain !== null && /^image\/[a-z0-9.+-]+$/i.test(plain.type)) {
    return make("img", { alt: "The value, a picture", src: `data:${plain.type};base64,${plain.base64}` });
  }
  let text = one.text;
  if (plain !== null && (/^text\//i.test(plain.type) || decoded(plain) !== null)) {
    text = new TextDecoder().decode(Uint8Array.from(plain.bytes, (c) => c.charCodeAt(0)));
  } else if (!one.cut && text.length > IN_A_LINE && text.length <= SHOWN) {
    return tree(text);
  }
  const lines = (text.length > SHOWN ? text.slice(0, SHOWN) + " …" : text).split("\n");
  return make("pre", { tabindex: "0", dir: "ltr" }, lines.map(visible).join("\n"));
}
