// Renders a value: long JSON as a collapsible tree, an image as an image, and plain text unchanged.

import { make, visible } from "./dom.js";

const SHOWN = 4000;
const IN_A_LINE = 60;

// Builds the tree from the text, since parsing would round large numbers.
function tree(json) {
  const tokens = json.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/gsu);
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

// Reads the form in which `/kv/` stores a value that is not JSON; null for any other value.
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

export function element(one) {
  const plain = one.cut ? null : typed(one.text);
  if (plain !== null && /^image\/[a-z0-9.+-]+$/i.test(plain.type)) {
    return make("img", { alt: "The value, a picture", src: `data:${plain.type};base64,${plain.base64}` });
  }
  let text = one.text;
  if (plain !== null && /^text\//i.test(plain.type)) {
    text = new TextDecoder().decode(Uint8Array.from(plain.bytes, (c) => c.charCodeAt(0)));
  } else if (!one.cut && text.length > IN_A_LINE && text.length <= SHOWN) {
    return tree(text);
  }
  const lines = (text.length > SHOWN ? text.slice(0, SHOWN) + " …" : text).split("\n");
  return make("pre", { tabindex: "0", dir: "ltr" }, lines.map(visible).join("\n"));
}
