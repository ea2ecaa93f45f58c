import { readFileSync } from "node:fs";
import { expect, inject, test } from "vitest";
import { Client, ExactNumber, fields, newest, union } from "../src/index.js";

const endpoints = inject("endpoints");
const client = new Client(endpoints);

type Row = { case: string; stored: string; type?: string; hex?: string };
const table: Row[] = JSON.parse(readFileSync("../stored-values.json", "utf8"));

/** Writes JSON text as it is. */
async function store(key: string, text: string): Promise<void> {
  const init = { method: "PUT", headers: { "content-type": "application/json" }, body: `{"value":${text}}` };
  expect((await fetch(`${endpoints[0]}/v1/${key}?clock=latest`, init)).status).toBe(200);
}

/** The value as a read, a list and a refusal show it. */
async function readEverywhere(key: string): Promise<unknown[]> {
  const values = [...(await client.read(key)).values, ...(await client.create(key, 1).catch((e) => e)).found.values];
  for await (const record of client.records(key)) values.push(...record.values);
  return Promise.all(values.map(async (value) => (value instanceof Blob ? [value.type, await hexOf(value)] : value)));
}

async function hexOf(blob: Blob): Promise<string> {
  return Buffer.from(await blob.arrayBuffer()).toString("hex");
}

test.each(table)("a stored value is bytes or JSON as the table says: $case", async ({ stored, type, hex }) => {
  const json = JSON.parse(stored);
  await store("table", stored);
  expect(await readEverywhere("table")).toEqual(Array(3).fill(type ? [type, hex] : json));
  await client.put("table", json);
  expect(await readEverywhere("table")).toEqual(Array(3).fill(json));
});

test("the console follows the table too", async () => {
  const { typed } = await import(new URL("../../../src/http/console/values.js", import.meta.url).href);
  for (const { stored, type, hex } of table) {
    const found = typed(stored);
    expect(found && [found.type, Buffer.from(found.bytes, "latin1").toString("hex")], stored).toEqual(
      type ? [type, hex] : null,
    );
  }
});

test("a buffer and every view of it are bytes", async () => {
  const { buffer } = new Uint8Array([1, 2, 3, 4]);
  const rows = [
    [buffer, "01020304"],
    [new DataView(buffer, 1, 2), "0203"],
    [new Uint16Array(buffer, 2), "0304"],
  ] as const;
  for (const [bytes, hex] of rows) {
    await client.put("buffer", bytes);
    expect(await hexOf((await client.get("buffer"))!)).toBe(hex);
  }
});

test("a value that JSON would lose is refused", async () => {
  const lost = [new Set([1]), new Map([[1, 2]]), NaN, -Infinity, [undefined], () => 1, /a/, new Date(NaN), Symbol()];
  const inside = [new Uint8Array(1), Buffer.from("a"), new ArrayBuffer(1), new Blob(["a"])];
  for (const value of [...lost, ...[...lost, ...inside].map((part) => ({ part }))]) {
    await expect(client.put("lost", value)).rejects.toThrow("cannot be stored");
  }
  expect(() => new ExactNumber("1,2")).toThrow("not a JSON number");
  expect(await client.get("lost")).toBeUndefined();

  await client.update("lost", () => ({}), newest);
  await expect(client.update("lost", () => new Set([1]), newest)).rejects.toThrow("The Set");
  await client.put("kept", { at: new Date(0), absent: undefined, zero: -0, large: 2 ** 60, huge: 1e300 });
  expect(await client.get("kept")).toEqual({ at: "1970-01-01T00:00:00.000Z", zero: -0, large: 2 ** 60, huge: 1e300 });
});

test("an update leaves the numbers that it does not touch", async () => {
  const numbers = '[9007199254740993,0.1234567890123456789012,1e400,-1e-400,"9007199254740993"]';
  await store("numbers", `{"ids":[9007199254740992,9007199254740993],"others":{"at":1,"value":${numbers}}}`);
  const { ids, others } = await client.update(
    "numbers",
    (old) => ({ ...old, others: [...old.others, 1] }),
    fields({ ids: union }),
  );
  expect([ids, +others[1]]).toEqual([new Set([9007199254740992, 9007199254740993n]), 0.12345678901234568]);
  const stored = await (await fetch(`${endpoints[0]}/kv/numbers`)).text();
  expect(stored).toContain("[9007199254740992,9007199254740993]");
  expect(stored).toContain(`${numbers.slice(0, -1)},1]`);
});
