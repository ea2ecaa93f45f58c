// Merges an export into the cluster. Values stay JSON text, since JavaScript would round large numbers.

import { ask, LARGE_MS } from "./api.js";
import { counted } from "./dom.js";
import { fields, items } from "./values.js";

const REQUEST_LINES = 256;
const REQUEST_BYTES = 2 ** 20;
// The limit of an import's body. A longer line is split.
const LINE_BYTES = 9 * 2 ** 20;
// The characters in a piece of a set or a map. Each takes at most three bytes.
const PIECE_LENGTH = 2 * 2 ** 20;
const FAILURES_SHOWN = 5;
// The order in which a node writes the values of one line. Null is a plain value.
const TYPES = ["counter", "set", "map", "sorted_set", "list", "stream", null];

const decode = (bytes) => new TextDecoder().decode(bytes);

// The fields of a line; none if it is no JSON object, which the node will report.
function parsed(text) {
  try {
    return JSON.parse(text) ?? {};
  } catch {
    return {};
  }
}

// Splits a file into request bodies, each with the number of lines before it. A part of a huge key is sent alone, and has its `from`.
function* requests(bytes) {
  for (let start = 0, before = 0; start < bytes.length;) {
    let [end, count, from] = [start, 0, undefined];
    for (; end < bytes.length && count < REQUEST_LINES && from === undefined; count += 1) {
      const next = bytes.indexOf(10, end) + 1 || bytes.length;
      if (count > 0 && next - start > REQUEST_BYTES) break;
      const own = parsed(decode(bytes.subarray(end, next))).from;
      if (count > 0 && own !== undefined) break;
      [end, from] = [next, own];
    }
    yield { body: bytes.subarray(start, end), before, from };
    [start, before] = [end, before + count];
  }
}

// Splits a set, a map or a sorted set into smaller ones. Any other value stays whole.
function pieces(value) {
  if (!["set", "map", "sorted_set"].includes(value.type)) return [value];
  const isSet = value.type === "set";
  const entries = isSet ? items(value.json) : fields(value.json).map(([name, json]) => `${JSON.stringify(name)}:${json}`);
  const all = [];
  for (const entry of entries) {
    if (all.length > 0 && all.at(-1).length + entry.length < PIECE_LENGTH) all[all.length - 1] += "," + entry;
    else all.push(entry);
  }
  return all.map((piece) => ({ ...value, json: isSet ? `[${piece}]` : `{${piece}}` }));
}

// Splits a line that is too long for one request, as `quorate import` does. Null if it has no such parts.
function parts(text) {
  const { key, from, value, type, types, expires, ...others } = parsed(text);
  if (!Array.isArray(value)) return null;
  const values = items(new Map(fields(text)).get("value")).map((json, at) =>
    ({ json, type: types?.[at] ?? type ?? null, expires: expires?.[at] ?? null }));
  // The result of the first part decides whether the others are sent, so values that have expired come last.
  const rank = (one) => TYPES.indexOf(one.type) + (Date.parse(one.expires) <= Date.now() ? TYPES.length : 0);
  // Counters stay together, because they would be summed if they were written one by one.
  const counters = values.filter((one) => one.type === "counter");
  const groups = values.filter((one) => one.type !== "counter").flatMap(pieces).map((one) => [one]);
  if (counters.length > 0) groups.push(counters);
  const lines = groups.sort(([a], [b]) => rank(a) - rank(b)).map((group, at) => {
    const rest = { key, from, types: group.map((one) => one.type), expires: group.map((one) => one.expires), ...(at === 0 && others) };
    if (group.length === 1) Object.assign(rest, { type: group[0].type, types: undefined });
    return new Blob([`{"value":[${group.map((one) => one.json).join(",")}],${JSON.stringify(rest).slice(1)}`]);
  });
  return lines.length > 0 && lines.every((line) => line.size <= LINE_BYTES) ? lines : null;
}

// The lines whose maps have concurrent values of a field. A node writes only the latest.
function withConflicts(body) {
  const message = "only the latest value of each field in \"conflicts\" is imported";
  return decode(body).split("\n").flatMap((text, at) => parsed(text).conflicts ? [{ line: at + 1, message }] : []);
}

const isGivenUp = (report) => report.failed.length > 0 || report.kept > 0;

// Sends lines, or the parts of one long line, and returns the report.
async function send(body) {
  const bodies = body.length > LINE_BYTES ? parts(decode(body)) : [body];
  if (bodies === null) return { failed: [{ line: 1, message: "not a record with values of at most 9 MiB" }] };
  let report;
  for (const part of bodies) {
    const path = "/v1/?import=merge" + (report ? "&continued=true" : "");
    const sent = JSON.parse(await ask(path, { method: "POST", body: part }, LARGE_MS));
    if (isGivenUp(sent)) return sent;
    if (!report || report.unchanged > 0) report = sent;
  }
  return report;
}

export async function imported(file, largest, tell) {
  if (file.size > largest) throw new Error("the file exceeds 256 MiB. Use: quorate import FILE");
  const total = { created: 0, unchanged: 0, merged: 0, replaced: 0, kept: 0 };
  const failures = [];
  let hint;
  let skipsParts = false;
  for (const { body, before, from } of requests(new Uint8Array(await file.arrayBuffer()))) {
    // The first part of a huge key decides whether the key is imported, and only that part is counted.
    const isLaterPart = from > 0;
    if (isLaterPart && skipsParts) continue;
    tell(`${counted(before, "line")} so far`);
    const report = await send(body);
    skipsParts = from !== undefined && isGivenUp(report);
    if (!isLaterPart) for (const name of Object.keys(total)) total[name] += report[name] ?? 0;
    hint ??= report.hint;
    const failed = [...report.failed, ...withConflicts(body)];
    failures.push(...failed.map((one) => `line ${before + one.line}: ${one.message}`));
  }
  // Only a line with `if_match` is replaced or kept.
  const counts = Object.entries(total).filter(([name, count]) => count > 0 || !["replaced", "kept"].includes(name));
  const failed = failures.length === 0 ? "" : `, ${failures.length} failed: ${failures.slice(0, FAILURES_SHOWN).join("; ")}`;
  const text = counts.map(([name, count]) => `${count} ${name}`).join(", ") + failed + (hint ? ". " + hint : "");
  return { text, isIncomplete: failures.length > 0 };
}
