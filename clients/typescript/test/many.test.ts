import { expect, inject, test } from "vitest";
import { BatchError, Client, ExactNumber, type Entry } from "../src/index.js";

const endpoints = inject("endpoints");
const client = new Client(endpoints, { deadline: 100_000 });
const slow = { timeout: 120_000 };

const entries: Entry[] = [
  ["many/null", null],
  ["many/ä %41 ?", { exact: new ExactNumber("0.1234567890123456789012"), large: 2n ** 70n }],
  [new Uint8Array([109, 255]), new Blob([new Uint8Array([0, 255])], { type: "image/png" })],
  ["many/list", [[1], "two"]],
  ["many/own ttl", "a", { ttl: 6000 }],
];

test("values are the same as with single calls", slow, async () => {
  const keys = [...entries.map(([key]) => key), "many/absent"];
  const written = await client.putMany(entries, { ttl: 600 });
  const records = await client.readMany(keys);
  for (const [i, key] of keys.entries()) {
    const { values, etag, expires } = await client.read(key);
    expect(records[i]).toMatchObject({ values, etag, expires });
    expect(etag).toBe(written[i]?.etag ?? "");
  }
  expect(+records[4]!.expires[0]! - +records[0]!.expires[0]!).toBeGreaterThan(5_000_000);
  const values = await client.getMany(keys);
  expect(values).toEqual([entries[0]![1], entries[1]![1], expect.any(Blob), entries[3]![1], "a", undefined]);
  expect([values[2].type, ...new Uint8Array(await values[2].arrayBuffer())]).toEqual(["image/png", 0, 255]);
  expect(await client.deleteMany(keys)).toEqual([true, true, true, true, true, false]);
  expect(await client.putMany([])).toEqual([]);
});

test("JSON that looks like bytes stays JSON", async () => {
  const value = { type: "text/plain", base64: "aGk=" };
  const text = new Blob([JSON.stringify(value)], { type: "application/json" });
  await client.putMany(Object.entries({ "like/value": value, "like/text": text }));
  expect(await client.getMany(["like/value", "like/text"])).toEqual([value, value]);
});

test("requests are split at the limits", slow, async () => {
  expect(await client.readMany(Array.from({ length: 1001 }, (_, i) => `split/${i}`))).toHaveLength(1001);
  const keys = ["split/a", "split/b"];
  await client.putMany(keys.map((key) => [key, new Uint8Array(2 ** 20)]));
  expect((await client.getMany(keys)).map(({ size }) => size)).toEqual([2 ** 20, 2 ** 20]);
  await client.deleteMany(keys);
});

test("a key fails alone, and of two entries for a key the last one counts", async () => {
  const long = "k".repeat(2000);
  const error = await client
    .putMany([
      ["alone", 1],
      [long, 1],
      [new TextEncoder().encode("alone"), 2],
    ])
    .catch((error) => error);
  expect(error).toBeInstanceOf(BatchError);
  expect(error).toMatchObject({
    message: expect.stringContaining("(key_too_long, not_applied)"),
    outcome: "unknown",
    results: [{ siblings: 1 }, { outcome: "not_applied" }, { siblings: 1 }],
  });
  const { clock } = await client.read("alone/both");
  for (const value of [1, 3]) await client.put("alone/both", value, { clock });
  await expect(client.getMany(["alone", "alone/both"])).rejects.toMatchObject({ code: "conflict", results: [2, {}] });
  expect(await client.getMany(["alone", "alone/both"], Math.max)).toEqual([2, 3]);
  await expect(client.deleteMany("alone")).rejects.toThrow("array of keys");
});

const DONE = { status: 200, clock: "c" };

function failure(status: number, code: string, outcome = "not_applied") {
  return { status, message: code, code, outcome };
}

/** Writes keys while the requests are answered in turn with results, a refusal or an error. */
async function scripted(keys: string[], answers: object[], deadline?: number) {
  const [sent, names] = [[] as string[][], new Set()];
  const fetch: typeof globalThis.fetch = async (_, init) => {
    names.add(new Headers(init!.headers).get("idempotency-key"));
    sent.push(JSON.parse(init!.body as string).writes.map(({ key }: any) => key));
    const answer = answers[sent.length - 1] ?? answers.at(-1);
    if (answer instanceof Error) throw answer;
    return Array.isArray(answer) ? Response.json({ results: answer }) : Response.json(answer, answer);
  };
  const { results } = await new Client(endpoints, { fetch, deadline })
    .putMany(keys.map((key) => [key, 1]))
    .catch((error) => error);
  expect(names.size).toBe(1);
  return { sent, outcomes: results.map(({ outcome }: any) => outcome ?? "done") };
}

test("only keys without a result are sent again", async () => {
  const [late, full] = [failure(504, "deadline_exceeded", "unknown"), failure(507, "storage_full")];
  const first = [DONE, late, failure(503, "overloaded"), failure(413, "answer_too_large")];
  expect(await scripted([..."abcd"], [first, [full, full], [DONE]])).toEqual({
    sent: [[..."abcd"], ["b", "c"], ["d"]],
    outcomes: ["done", "unknown", "not_applied", "done"],
  });
});

test("a write that may be done stays unknown after a refusal", async () => {
  const answers = [new Error("reset"), failure(405, "method_not_allowed")];
  expect(await scripted(["a"], answers)).toEqual({ sent: [["a"], ["a"]], outcomes: ["unknown"] });
});

test("an outage ends the call before the next part", async () => {
  const { sent, outcomes } = await scripted(
    Array.from({ length: 1001 }, (_, i) => `${i}`),
    [new Error("reset")],
    1000,
  );
  expect([new Set(sent.map(({ length }) => length)), outcomes.slice(999)]).toEqual([
    new Set([1000]),
    ["unknown", "not_applied"],
  ]);
});
