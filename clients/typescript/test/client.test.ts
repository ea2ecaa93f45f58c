import { createServer } from "node:http";
import { createServer as createSilent } from "node:net";
import { expect, inject, test, vi } from "vitest";
import { Client, counter, fields, newest, union, type Key, type Merge } from "../src/index.js";
import { admin } from "./cluster.js";
import { closed, listen, lossy } from "./servers.js";

const endpoints = inject("endpoints");
const client = new Client(endpoints);

test("update merges what was written in conflict, and leaves one value", async () => {
  const { clock } = await client.put("cart", ["milk"]);
  await new Client(endpoints[0]!).put("cart", ["milk", "eggs"], { clock });
  const second = await new Client(endpoints[1]!).put("cart", ["milk", "tea"], { clock });
  expect(second).toMatchObject({ siblings: 2, etag: "" });
  await expect(client.get("cart")).rejects.toMatchObject({ code: "conflict", found: { values: [{}, {}] } });
  expect(await client.get("cart", union)).toEqual(new Set(["milk", "eggs", "tea"]));

  const cart = await client.update("cart", (cart) => cart.add("bread"), union);
  expect(cart).toEqual(new Set(["milk", "eggs", "tea", "bread"]));
  expect((await client.read("cart")).values).toEqual([["bread", "eggs", "milk", "tea"]]);
});

const secondsLeft = async (key: string) =>
  (await client.read(key)).expires.map((end) => end && (+end - Date.now()) / 1000);
const about = (seconds?: number | null) => (seconds ? expect.closeTo(seconds, -1.5) : null);

test("update keeps the expiry unless it has a ttl", async () => {
  await admin(endpoints, "expiry", "set", "kept/", "--default", "7d");
  for (const node of endpoints)
    await expect.poll(() => new Client(node).put("kept/1", 0).then(() => secondsLeft("kept/1"))).not.toEqual([null]);
  for (const ttl of [100, null]) {
    await client.renew("kept/1", ttl);
    const { values, expires } = await client.read("kept/1");
    await client.update("kept/1", (number = 0) => number + 1, Math.max);
    expect(await client.read("kept/1")).toMatchObject({ values: [values[0] + 1], expires });
  }
  await client.update("kept/1", (number = 0) => number + 1, Math.max, { ttl: 100 });
  expect(await secondsLeft("kept/1")).toEqual([about(100)]);
});

test.each([50, 500, undefined])("a merge keeps the latest expiry, of 100 and %s seconds", async (ttl) => {
  await client.put(`merged/${ttl}`, 1, { ttl: 100 });
  const race = () => client.put(`merged/${ttl}`, 5, { clock: "none", ttl }).then(() => 2);
  expect(await client.update(`merged/${ttl}`, race, Math.max)).toBe(5);
  expect(await secondsLeft(`merged/${ttl}`)).toEqual([about(ttl && Math.max(100, ttl))]);
});

test.each([100, undefined])("update keeps a ttl of %s on a node that takes only a ttl", async (ttl) => {
  const older = new Client(endpoints, { fetch: (url, init) => fetch(`${url}`.replace("expires=", "unknown="), init) });
  await client.put("older", 1, { ttl });
  expect(await older.update("older", () => 2, Math.max)).toBe(2);
  expect(await secondsLeft("older")).toEqual([about(ttl)]);
});

test("a race that stays unknown is no success", async () => {
  const refusal = '{"message":"Raced","code":"quorum_not_met","outcome":"unknown"}';
  const through: typeof fetch = async (url, init) =>
    init!.method === "PUT" ? new Response(refusal, { status: 503 }) : fetch(url, init);
  const raced = new Client(endpoints, { fetch: through, deadline: 1000 });
  const change = vi.fn(() => 1);
  await expect(raced.create("raced", 1)).rejects.toMatchObject({ outcome: "unknown" });
  await expect(raced.update("raced", change, Math.max)).rejects.toMatchObject({ outcome: "unknown" });
  await expect(raced.lock("raced", { ttl: 10 })).rejects.toMatchObject({ outcome: "unknown" });
  expect(change).toHaveBeenCalledOnce();
});

test("a contested write is not sent again", async () => {
  const refusal = '{"message":"Raced","code":"quorum_not_met","outcome":"unknown","reason":"contested"}';
  const through = vi.fn(async () => new Response(refusal, { status: 503 }));
  const raced = new Client(endpoints, { fetch: through });
  await expect(raced.create("contested", 1)).rejects.toMatchObject({ outcome: "unknown", reason: "contested" });
  expect(through).toHaveBeenCalledOnce();
});

test("updates by many clients at the same moment all count", async () => {
  const clients = Array.from({ length: 8 }, () => new Client(endpoints));
  const additions = clients.flatMap((client) =>
    [1, 2, 3, 4, 5].map((amount) => client.update("clicks", (clicks) => clicks + amount, counter)),
  );
  await Promise.all(additions);
  expect(await client.get("clicks", counter)).toBe(8 * 15);
  await client.update("clicks", (clicks) => clicks - 20, counter);
  expect(await client.get("clicks", counter)).toBe(100);
  expect(await client.delete("clicks")).toBe(true);
  expect(await client.update("clicks", (clicks) => clicks + 1, counter)).toBe(1);
});

test("any function of two values merges", async () => {
  const higher = (a: number, b: number) => Math.max(a, b);
  const score = (points: number) => client.update("score", (best = 0) => higher(best, points), higher);
  await Promise.all([3, 9, 4].map(score));
  expect(await client.get("score", higher)).toBe(9);
  expect(await client.get("no score", higher)).toBeUndefined();
});

test.each<[string, unknown, Merge<any>, string]>([
  ["counter", 100, counter, "but found the value 100"],
  ["counter of a list", [[1, 2]], counter, "`counter`"],
  ["counter of an object", { price: 5 }, counter, "`counter`"],
  ["union", "milk", union, 'but found the value "milk"'],
  ["newest", { name: "Ada" }, newest, "`newest`"],
  ["fields", ["a"], fields({}), "`fields`"],
  ["fields of bytes", new Uint8Array(2), fields({}), "but found bytes"],
  ["one field", { tags: "new" }, fields({ tags: union }), 'In the field "tags": The merge `union`'],
])("a merge refuses a value of another shape: %s", async (name, value, merge, message) => {
  const key = `shape/${name}`;
  const { etag, clock } = await client.put(key, value);
  const error = { code: "wrong_type", outcome: "not_applied", message: expect.stringContaining(message) };
  await expect(client.update(key, (value) => value, merge)).rejects.toMatchObject(error);
  await expect(client.get(key, merge)).rejects.toMatchObject(error);
  expect(await client.read(key)).toMatchObject({ etag });

  await client.put(key, value, { clock });
  await client.put(key, merge.dump(undefined, merge.load(undefined)), { clock });
  await expect(client.get(key, merge)).rejects.toMatchObject(error);
});

test("an update that is stored does not fail because of what was written beside it", async () => {
  const change = async (clicks: number) => (await client.put("beside", "text"), clicks + 1);
  expect(await client.update("beside", change, counter)).toBe(1);
  expect((await client.read("beside")).values).toHaveLength(2);
});

test("conditions, deletes and creates", async () => {
  const { etag } = await client.create("plan", { step: 1 });
  await expect(client.create("plan", 0)).rejects.toMatchObject({
    code: "condition_failed",
    outcome: "not_applied",
    status: 412,
    found: { values: [{ step: 1 }] },
  });
  const second = await client.put("plan", { step: 2 }, { ifMatch: etag });
  await expect(client.put("plan", { step: 3 }, { ifMatch: etag })).rejects.toMatchObject({
    found: { etag: second.etag },
  });
  await expect(client.delete("plan", { ifMatch: etag })).rejects.toMatchObject({ code: "condition_failed" });
  expect(await client.delete("plan", { clock: second.clock })).toBe(true);
  expect(await client.delete("plan")).toBe(false);
  const absent = await client.read("plan");
  expect(absent).toMatchObject({ values: [], clock: expect.any(String), etag: "" });
  await client.put("plan", "new", { ifMatch: absent.etag });
  await expect(client.put("plan", "newer", { ifMatch: absent.etag })).rejects.toMatchObject({ status: 412 });
});

test("a listed record is not taken for an absent key", async () => {
  await client.put("untagged", 1);
  let ifMatch = "";
  for await (const { etag } of client.records("untagged")) ifMatch = etag;
  await client.delete("untagged");
  await expect(client.put("untagged", 2, { ifMatch })).rejects.toThrow("has no etag");
  expect(await client.get("untagged")).toBeUndefined();
});

test("values expire", async () => {
  await client.put("hint", "stays a while", { ttl: 100 });
  const { expires } = await client.read("hint");
  expect(Math.abs(expires[0]!.getTime() - Date.now() - 100_000)).toBeLessThan(10_000);
  await client.put("hint", "gone soon", { ttl: 1 });
  await expect.poll(() => client.get("hint"), { timeout: 15_000 }).toBeUndefined();
});

test("bytes keep their type, also in a conflict", async () => {
  const bytes = new Uint8Array([0, 255, 10]);
  await client.put("photo", new Blob([bytes], { type: "image/png" }));
  const photo: Blob = (await client.read("photo")).values[0];
  expect([photo.type, new Uint8Array(await photo.arrayBuffer())]).toEqual(["image/png", bytes]);

  const { clock } = await client.put("photo", bytes);
  await Promise.all([client.put("photo", "one", { clock }), client.put("photo", bytes, { clock })]);
  const { values } = await client.read("photo");
  expect(values).toHaveLength(2);
  expect(values).toContain("one");
  expect(values.find((value) => value instanceof Blob)).toMatchObject({ type: "application/octet-stream", size: 3 });
});

test("lists go over pages, and have keys that are not UTF-8", async () => {
  const names: Key[] = Array.from({ length: 1010 }, (_, i) => `list/ä b&+%/${String(i).padStart(4, "0")}`);
  names.push(new Uint8Array([...Buffer.from("list/"), 0xff, 0x2f]));
  for (let i = 0; i < names.length; i += 100)
    await Promise.all(names.slice(i, i + 100).map((key) => client.put(key, i)));
  const keys: Key[] = [];
  for await (const key of client.keys("list/")) keys.push(key);
  expect(keys).toEqual(names);

  const records = [];
  for await (const { key, values } of client.records(new Uint8Array(Buffer.from("list/ä b&+%/000"))))
    records.push([key, values]);
  expect(records).toEqual(names.slice(0, 10).map((key) => [key, [0]]));
  expect(await client.get(names.at(-1)!)).toBe(1000);
  expect(await client.delete(names.at(-1)!)).toBe(true);
});

test("a write whose answer was lost is tried again and done once", async () => {
  let lost = 0;
  // Every write is answered at the second try only.
  const through = new Client(await lossy(endpoints[0]!, (method) => method !== "GET" && lost++ % 2 === 0));
  expect(await through.put("once", 1, { clock: (await client.read("once")).clock })).toMatchObject({ siblings: 1 });
  expect(await through.create("created", 1)).toMatchObject({ siblings: 1 });
  await through.update("adds", (sum) => sum + 5, counter);
  expect(await through.delete("created")).toBe(true);
  expect(lost).toBe(8);
  const unsettled = { code: "retry_refused", outcome: "unknown", found: { values: [1] } };
  await expect(through.create("once", 2)).rejects.toMatchObject(unsettled);
  expect((await client.read("once")).values).toEqual([1]);
  expect(await client.get("adds", counter)).toBe(5);
});

test("a call ends by its deadline or signal, and says whether a write may have been done", async () => {
  const silent = new Client(await listen(createSilent()), { deadline: 300 });
  const began = performance.now();
  await expect(silent.get("key")).rejects.toMatchObject({
    code: "deadline_exceeded",
    outcome: "not_applied",
    status: 0,
  });
  expect(performance.now() - began).toBeLessThan(5000);
  await expect(silent.put("key", 1)).rejects.toMatchObject({ code: "deadline_exceeded", outcome: "unknown" });

  const stop = new AbortController();
  const calls = [1, 2].map(() => silent.update("key", () => 1, newest, { signal: stop.signal, deadline: 60_000 }));
  stop.abort("enough");
  for (const call of calls) await expect(call).rejects.toMatchObject({ code: "aborted", cause: "enough" });

  const nobody = new Client(await closed(), { deadline: 1000 });
  await expect(nobody.put("key", 1)).rejects.toMatchObject({
    outcome: "not_applied",
    message: expect.stringContaining("ECONNREFUSED"),
  });
});

test("a write that was refused is not sent again just before its deadline", async () => {
  let asked = 0;
  const refusing = async () => {
    asked++;
    throw new TypeError("fetch failed", { cause: { code: "ECONNREFUSED", syscall: "connect" } });
  };
  const hurried = new Client(await closed(), { deadline: 120, fetch: refusing });
  await expect(hurried.put("key", 1)).rejects.toMatchObject({ code: "deadline_exceeded", outcome: "not_applied" });
  expect(asked).toBe(1);
});

test("nodes that are dead, silent or busy are skipped", async () => {
  let asked = 0;
  const busy = createServer((_, answer) => {
    asked++;
    answer.writeHead(503).end(JSON.stringify({ message: "Busy", code: "overloaded", outcome: "not_applied" }));
  });
  const some = new Client([await listen(busy), await closed(), endpoints[2]!], { deadline: 2000 });
  for (let i = 0; i < 50; i++) await some.put("skip", i);
  expect(asked).toBeLessThanOrEqual(1);
});

test("a silent node delays one read, for 1.5 seconds", async () => {
  let asked = 0;
  const some = new Client([await listen(createServer(() => asked++)), endpoints[0]!], { deadline: 60_000 });
  while (!asked) {
    const began = performance.now();
    await some.get("key");
    expect(performance.now() - began).toBeLessThan(4000);
  }
  for (let i = 0; i < 20; i++) await some.get("key");
  expect(asked).toBe(1);
});

test("mistakes are named", async () => {
  expect(() => new Client("localhost:8080")).toThrow('The endpoint "localhost:8080" must begin with http://');
  expect(() => new Client([])).toThrow("endpoint");
  await expect(client.read("")).rejects.toThrow("empty");
  await expect(client.read("..")).rejects.toThrow("cannot be used in a URL");
  await expect(client.put("key", undefined)).rejects.toThrow("undefined");
  await expect(client.update("key", (() => {}) as any, newest)).rejects.toThrow("must return");
  await expect(client.get("key", { quorum: 3 } as any)).rejects.toThrow("Options follow it");
  await expect(client.update("key", () => 1, undefined as any)).rejects.toThrow("`merge` must be");
  const website = await listen(createServer((_, answer) => answer.end("<h1>Welcome</h1>")));
  await expect(new Client(website).get("key")).rejects.toMatchObject({
    code: "http_200",
    message: expect.stringContaining("not from a Quorate node"),
  });
  await expect(client.put("key", 1, { ttl: -1 })).rejects.toMatchObject({ code: "parameter_invalid", status: 400 });
});

test("an answer that no node gave to this request is an error", async () => {
  await client.put("moved", 1);
  const gateway = await listen(
    createServer(({ url }, answer) => {
      const [, status, ...path] = url!.split("/");
      const location = `${endpoints[0]}/${path.join("/")}`;
      answer.writeHead(Number(status), { location, "x-correlation-id": "7" }).end('{"code":"not_found"}');
    }),
  );
  // Like `httpsFetch`, it follows no redirect.
  const direct: typeof fetch = (url, init) => fetch(url, { ...init, redirect: "manual" });
  for (const status of [200, 300, 308, 404]) {
    const foreign = new Client(`${gateway}/${status}`, { fetch: direct });
    const error = { code: `http_${status}`, outcome: status < 308 ? "unknown" : "not_applied" };
    await expect(foreign.get("moved")).rejects.toMatchObject(error);
    await expect(foreign.delete("moved")).rejects.toMatchObject(error);
    await expect(foreign.keys().next()).rejects.toMatchObject(error);
  }
  await expect(new Client(`${gateway}/303`).delete("moved")).rejects.toMatchObject({ code: "http_200" });
  expect(await new Client(`${gateway}/308`).delete("moved")).toBe(true);
});
