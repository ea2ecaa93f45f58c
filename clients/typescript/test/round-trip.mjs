// This client's part in `python/tests/test_round_trip.py`: node round-trip.mjs ENDPOINT CALL <INPUT
// Numbers and bytes arrive tagged and leave as text, so that the client's own JSON code is no part of the check.

import { readFileSync } from "node:fs";
import { Client, ExactNumber } from "../dist/index.js";

const [endpoint, call] = process.argv.slice(2);
const client = new Client(endpoint);

function untagged(_, part) {
  if (part?.$type) {
    return Object.defineProperty(new Blob([Buffer.from(part.$hex, "hex")]), "type", { value: part.$type });
  }
  const text = part?.$number;
  if (text === undefined) return part;
  if (String(Number(text)) === text) return Number(text);
  return /[.e]/.test(text) ? new ExactNumber(text) : BigInt(text);
}

function textOf(part) {
  if (part instanceof ExactNumber) return part.text;
  if (Array.isArray(part)) return `[${part.map(textOf)}]`;
  if (typeof part === "string") return JSON.stringify(part);
  if (part === null || typeof part !== "object") return String(part);
  return `{${Object.entries(part).map(([name, field]) => `${JSON.stringify(name)}:${textOf(field)}`)}}`;
}

async function shown(value) {
  if (value instanceof Blob) return [value.type, Buffer.from(await value.arrayBuffer()).toString("hex")];
  return ["application/json", Buffer.from(textOf(value)).toString("hex")];
}

const given = JSON.parse(readFileSync(0, "utf8"), untagged);
const found = {};
const calls = {
  async put() {
    for (const [key, value] of Object.entries(given)) await client.put(key, value);
  },
  async get() {
    for (const key of given) found[key] = await shown(await client.get(key));
  },
  async records() {
    for await (const { key, values } of client.records(given)) found[key] = await shown(values[0]);
  },
  async copy() {
    for (const key of given) await client.put(`typescript/${key}`, await client.get(key));
  },
};
await calls[call]();
console.log(JSON.stringify(found));
