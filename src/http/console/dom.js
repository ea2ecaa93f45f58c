// Builds elements and formats numbers. Data from a node is inserted as text, never as markup.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : value);
  }
  for (const child of children.flat()) {
    if (child !== null && child !== undefined && child !== false) element.append(child);
  }
  return element;
}

export const make = (tag, attributes = {}, ...children) =>
  fill(document.createElement(tag), attributes, children);

export const draw = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS(SVG, tag), attributes, children);

export const replace = (element, ...children) => element.replaceChildren(...children.flat());

// A row of controls. Enter in one of its fields presses its first submit button.
export const controls = (submit, ...children) => make("form", {
  class: "line",
  onsubmit: (event) => {
    event.preventDefault();
    submit();
  },
}, ...children);

export const button = (text, onclick, attributes = {}) => make("button", { type: "button", onclick, ...attributes }, text);

export const textField = (id, attributes) =>
  make("input", { id, type: "text", autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });

// Sets the text only if it has changed, so that a screen reader does not repeat it.
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Shows a failure in a note that otherwise has ordinary text. The next `say` or `replace` removes it.
export function sayFailure(element, text) {
  if (element.textContent !== text) replace(element, make("span", { class: "bad-text", role: "alert" }, text));
}

// Escapes invisible characters, including those that change the direction of text.
export function visible(text) {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Co}\p{Cn}]/gu, (c) =>
    "\\u{" + c.codePointAt(0).toString(16).padStart(4, "0") + "}");
}

// The beginning of a text, made visible. It does not end with half a character.
export const clipped = (text, length) =>
  visible(text.length > length ? text.slice(0, length).replace(/\p{Cs}$/u, "") + " …" : text);

// A key from a node: a string, or an object if the key is not UTF-8.
export const keyText = (key) => visible(typeof key === "string" ? key : key.encoded);

// Decodes a percent-encoded name. One that is not UTF-8 stays encoded.
export function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

// The name of a value's type in a sentence.
export const typeName = (type) => type?.replace("_", " ");

export function count(n) {
  if (n === null || n === undefined || !Number.isFinite(n)) return "–";
  if (n >= 1e9) return (n / 1e9).toFixed(2) + " G";
  if (n >= 1e6) return (n / 1e6).toFixed(2) + " M";
  if (n >= 1e4) return (n / 1e3).toFixed(1) + " k";
  return String(Math.round(n));
}

export function rate(n) {
  if (n === null || n === undefined || !Number.isFinite(n)) return "–";
  if (n > 0 && n < 10) return n.toFixed(1);
  return count(n);
}

export function bytes(n) {
  if (n === null || n === undefined) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (n >= 1024 && unit < units.length - 1) {
    n /= 1024;
    unit += 1;
  }
  return (n >= 100 || unit === 0 ? n.toFixed(0) : n.toFixed(1)) + " " + units[unit];
}

export function micros(us) {
  if (us === null || us === undefined || !Number.isFinite(us)) return "–";
  if (us < 1000) return us.toFixed(0) + " µs";
  if (us < 1e6) return (us / 1e3).toFixed(us < 1e4 ? 1 : 0) + " ms";
  return (us / 1e6).toFixed(1) + " s";
}

export function ago(seconds) {
  if (seconds < 90) return Math.round(seconds) + " s";
  if (seconds < 5400) return Math.round(seconds / 60) + " min";
  if (seconds < 129600) return Math.round(seconds / 3600) + " h";
  return Math.round(seconds / 86400) + " d";
}

// A number with its noun, which gets an "s" unless the number is 1.
export const counted = (n, noun) => `${n} ${noun}${n === 1 ? "" : "s"}`;
