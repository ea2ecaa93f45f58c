import { createServer } from "node:http";
import { expect, inject, test } from "vitest";
import { Client, counter, union } from "../src/index.js";
import { closed, listen, lossy } from "./servers.js";

const endpoints = inject("endpoints");
const client = new Client(endpoints);
const eight = Array.from({ length: 8 }, () => new Client(endpoints));

test("parallel additions all count, and each gets another sum", async () => {
  const sums = await Promise.all(eight.flatMap((client) => [1, 2, 3, 4, 5].map(() => client.add("hits"))));
  expect(sums.map(Number).sort((a, b) => a - b)).toEqual(Array.from({ length: 40 }, (_, i) => i + 1));
  expect(await client.read("hits")).toMatchObject({ values: [40], type: "counter" });
});

test("a plain number is the base of an addition", async () => {
  await client.put("stock", 100);
  expect((await client.read("stock")).type).toBeUndefined();
  expect(await client.add("stock", -1)).toBe(99);
});

test.each([
  [99n, 200n],
  [200n, 99n],
  [2n ** 60n, 2n ** 60n + 1n],
])("an addition to %s and %s in conflict returns the largest sum", async (one, other) => {
  const key = `bases/${one}`;
  for (const base of [one, other]) await client.put(key, base, { clock: "none" });
  expect(BigInt(await client.add(key, 6))).toBe((one > other ? one : other) + 6n);
  await expect(client.get(key)).rejects.toMatchObject({ code: "conflict" });
  await client.put(key, 206);
  expect([await client.add(key), await client.get(key)]).toEqual([207, 207]);
});

test("sums beyond 2^53 are exact", async () => {
  expect(await client.add("large", Number.MAX_SAFE_INTEGER)).toBe(Number.MAX_SAFE_INTEGER);
  expect(await client.add("large")).toBe(2n ** 53n);
  expect(await client.add("large")).toBe(2n ** 53n + 1n);
  expect(await client.get("large")).toBe(2n ** 53n + 1n);
  await expect(client.add("large", 2n ** 63n - 1n)).rejects.toMatchObject({ code: "overflow", outcome: "not_applied" });
  expect(await client.add("large", -(2n ** 53n))).toBe(1);
  expect(await client.changeFields("large/map", { add: { n: 2n ** 53n + 1n } })).toEqual({ n: 2n ** 53n + 1n });
  // A `number` would print these digits, but be 2^60, which is 24 less.
  const round = 1152921504606847000n;
  expect([await client.add("round", round), await client.get("round")]).toEqual([round, round]);
  expect(await client.changeFields("large/map", { add: { m: round } })).toMatchObject({ m: round });
});

test("members are inserted and removed", async () => {
  expect(await client.insert("tags", "milk")).toEqual(["milk"]);
  expect(await client.insert("tags", new Set(["tea", "Käse"]))).toEqual(["Käse", "milk", "tea"]);
  expect(await client.remove("tags", ["milk", "unknown"])).toEqual(["Käse", "tea"]);
  expect([await client.insert("tags", []), await client.remove("tags", [])]).toEqual(Array(2).fill(["Käse", "tea"]));
  expect(await client.read("tags")).toMatchObject({ values: [["Käse", "tea"]], type: "set" });
  expect(await client.remove("tags", ["Käse", "tea"])).toEqual([]);
  expect(await client.get("tags")).toBeUndefined();
  expect(await client.remove("tags", "tea")).toEqual([]);
});

test("fields are set, added to and removed", async () => {
  await client.changeFields("device", { set: { name: { first: "Ada" }, old: null }, add: { starts: 2 } });
  const fields = await client.changeFields("device", { add: { starts: 1 }, remove: ["old"] });
  expect(fields).toEqual({ name: { first: "Ada" }, starts: 3 });
  expect(await client.changeFields("device", {})).toEqual(fields);
  expect(await client.changeFields("device", { remove: ["name", "starts"] })).toEqual({});
});

test("a map that looks like bytes is a map, also in lists and refusals", async () => {
  const set = { type: "image/png", base64: "AA==" };
  const found = { values: [set], type: "map" };
  expect(await client.changeFields("lookalike", { set })).toEqual(set);
  expect(await client.read("lookalike")).toMatchObject(found);
  expect((await client.records("lookalike").next()).value).toMatchObject(found);
  await expect(client.create("lookalike", 1)).rejects.toMatchObject({ found });
});

test("in a conflict of types a change returns the value of its own", async () => {
  await client.insert("mixed", "a");
  await client.put("mixed", "text", { clock: "none" });
  expect(await client.insert("mixed", "b")).toEqual(["a", "b"]);
  expect(await client.remove("mixed", ["a", "b"])).toEqual([]);
  expect(await client.get("mixed")).toBe("text");
});

test("a change keeps the expiry, and a renewal sets it", async () => {
  const left = async () => ((await client.read("lease")).expires[0]?.getTime() ?? Infinity) - Date.now();
  expect(await client.renew("lease", 100)).toBe(false);
  await client.add("lease", 1, { ttl: 100 });
  await client.add("lease");
  expect(await left()).toBeCloseTo(100_000, -5);
  expect(await client.renew("lease", 900)).toBe(true);
  expect(await left()).toBeCloseTo(900_000, -5);
  expect(await client.renew("lease", null)).toBe(true);
  expect(await left()).toBe(Infinity);
});

test("a change may have a condition", async () => {
  const refused = { code: "condition_failed", outcome: "not_applied" };
  await expect(client.add("guarded", 1, { ifMatch: "*" })).rejects.toMatchObject(refused);
  await client.add("guarded", 1, { ifMatch: "" });
  const { etag } = await client.read("guarded");
  expect(await client.add("guarded", 1, { ifMatch: etag })).toBe(2);
  await expect(client.add("guarded", 1, { ifMatch: etag })).rejects.toMatchObject({
    ...refused,
    found: { values: [2] },
  });
});

test("changes and merges leave each other's values alone", async () => {
  const refused = { code: "wrong_type", outcome: "not_applied" };
  await client.update("merged", (sum) => sum + 7, counter);
  await expect(client.add("merged")).rejects.toMatchObject(refused);
  await client.put("merged", await client.get("merged", counter));
  expect(await client.add("merged")).toBe(8);
  await expect(client.insert("merged", "a")).rejects.toMatchObject(refused);

  await client.insert("typed", "a");
  const message = expect.stringContaining("use `insert` and `remove`");
  await expect(client.update("typed", (set) => set.add("b"), union)).rejects.toMatchObject({ ...refused, message });
  expect(await client.get("typed", union)).toEqual(new Set("a"));
});

test("a change whose answer was lost is not sent again, but a renewal is", async () => {
  let sent = 0;
  const proxy = () => lossy(endpoints[0]!, () => ++sent <= 5);
  const through = new Client([await proxy(), await proxy()]);
  const changes = [
    () => through.add("lost/counter"),
    () => through.insert("lost/set", "a"),
    () => through.remove("lost/set", "a"),
    () => through.changeFields("lost/map", { add: { a: 1 } }),
  ];
  for (const change of changes) await expect(change()).rejects.toMatchObject({ code: "no_answer", outcome: "unknown" });
  expect([sent, await client.get("lost/counter")]).toEqual([4, 1]);
  expect([await through.renew("lost/counter", 100), sent]).toEqual([true, 6]);
});

test.each([
  [503, '{"message":"Too few","code":"quorum_not_met","outcome":"unknown"}'],
  [504, '{"message":"Too late","code":"deadline_exceeded","outcome":"unknown"}'],
  [502, "Bad Gateway"],
  [303, "See Other"],
])("a change is not sent again after %i %s", async (status, body) => {
  let sent = 0;
  await client.add("elsewhere");
  const location = `${endpoints[0]}/v1/elsewhere`;
  const server = createServer((_, answer) => answer.writeHead(status, { location }).end(body));
  const node = await listen(server.on("request", () => sent++));
  await expect(new Client(node).add("elsewhere")).rejects.toMatchObject({ status, outcome: "unknown" });
  expect(sent).toBe(1);
});

test("a change that was certainly not applied goes to another node", async () => {
  let refused = 0;
  const busy = createServer((_, answer) => {
    refused++;
    answer.writeHead(503).end('{"message":"Busy","code":"overloaded","outcome":"not_applied"}');
  });
  const nodes = [await listen(busy), await closed(), endpoints[0]!];
  for (let sum = 1; sum <= 20 || !refused; sum++) expect(await new Client(nodes).add("moved on")).toBe(sum);
});

test("a change goes to the node that answered last, not to a silent one", async () => {
  const some = new Client([await listen(createServer(() => {})), endpoints[0]!], { deadline: 3000 });
  await some.get("steady");
  for (let sum = 1; sum <= 20; sum++) expect(await some.add("steady")).toBe(sum);
});

test("mistakes in changes are named", async () => {
  for (const amount of [0.5, 2 ** 53, NaN, "1"])
    await expect(client.add("key", amount as any)).rejects.toThrow("whole");
  await expect(client.insert("key", [1] as any)).rejects.toThrow("must be strings, got 1");
  await expect(client.changeFields("key", { name: "Ada" } as any)).rejects.toThrow('Unknown field operation "name"');
  await expect(client.changeFields("key", { set: { a: 1 }, remove: "a" })).rejects.toThrow("more than one");
  await expect(client.changeFields("key", { set: { a: undefined } })).rejects.toThrow("use null");
  await expect(client.changeFields("key", { set: new Map() as any })).rejects.toThrow("plain object");
  for (const photo of [new Uint8Array(1), new Blob(["xx"])])
    await expect(client.changeFields("key", { set: { photo } })).rejects.toThrow('in "photo" cannot be stored');
  await expect(client.renew("key", undefined as any)).rejects.toThrow("needs a ttl");
});
