// Saves the keys of a prefix as a file. Values stay JSON text, since JavaScript would round large numbers.

import { ask, escaped, LARGE_MS } from "./api.js";
import { counted, keyText, make } from "./dom.js";
import { fields, items } from "./values.js";

const EXPORTED = ["key", "value", "type", "types", "expires", "conflicts"];

// The line for an entry of a list, or for a part of a huge key.
function line(entry, from) {
  const values = new Map(entry);
  const kept = EXPORTED.filter((name) => values.has(name)).map((name) => `"${name}":${values.get(name)}`);
  if (from !== undefined) kept.push(`"from":${from}`);
  return `{${kept.join(",")}}`.replace(/[\r\n]/g, " ") + "\n";
}

// The lines of a huge key, one for each part; none if the key is deleted meanwhile.
async function inParts(key, read) {
  const lines = [];
  for (let cursor = "", from = 0; cursor !== undefined;) {
    const part = await read(`/v1/${escaped(key)}?part=${encodeURIComponent(cursor)}`).catch((error) => {
      if (error.answer?.code !== "not_found") throw error;
    });
    if (part === undefined) return [];
    const { value: [value], type, next } = JSON.parse(part);
    // A key that is no longer huge has one ordinary line.
    if (from === 0 && next === undefined) return [line(fields(part))];
    if (Object.keys(value).length > 0) {
      lines.push(line(fields(part), from));
      from += Math.max(1, Object.keys(type === "stream" ? value.entries : value).length);
    }
    cursor = next;
  }
  return lines;
}

export async function exported(prefix, largest, tell) {
  let size = 0;
  const read = async (path) => {
    // Only owners count, since a fallback lacks what was written before it stood in.
    const answer = await ask(path + "&mode=strict", {}, LARGE_MS);
    size += answer.length;
    if (size > largest) throw new Error("the export exceeds 256 MiB. Use: quorate export");
    return answer;
  };
  const records = [];
  let restriction;
  for (let behind = ""; behind !== null;) {
    const page = await read(`/v1/?values=true&prefix=${prefix}${behind}`);
    for (const text of items(new Map(fields(page)).get("keys"))) {
      const entry = new Map(fields(text));
      const key = JSON.parse(entry.get("key"));
      const lines = entry.has("huge") ? await inParts(key, read) : [line(entry)];
      if (lines.length > 0) records.push(lines);
    }
    tell(`${counted(records.length, "record")} so far`);
    const { next, within } = JSON.parse(page);
    if (within) restriction = `The token may read only these prefixes: ${within.map(keyText).join(", ")}`;
    behind = next === undefined ? null : "&after=" + escaped(next);
  }
  const href = URL.createObjectURL(new Blob(records.flat(), { type: "application/x-ndjson" }));
  make("a", { href, download: "quorate.ndjson" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  const text = `${counted(records.length, "record")} exported`;
  return { text: restriction ? `${text}. ${restriction}` : text, isIncomplete: restriction !== undefined };
}
