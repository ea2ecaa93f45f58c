/** Calls that only plain JavaScript can make, since the types refuse them. */

import { afterEach, expect, inject, test, vi } from "vitest";
import { SessionStore } from "../src/express-session.js";
import { httpsFetch } from "../src/https.js";
import { Client, fields, newest } from "../src/index.js";
import { KeyvStore } from "../src/keyv.js";

const endpoints = inject("endpoints");
const requests = vi.fn(fetch);
const client: any = new Client(endpoints, { fetch: requests });
const warn = vi.spyOn(console, "warn").mockImplementation(() => {});

afterEach(() => void vi.clearAllMocks());

/** For each method, the arguments before its options. The first one is a key, a prefix or a list of them. */
const METHODS: Record<string, unknown[]> = {
  add: ["js/counter", 1],
  insert: ["js/set", "a"],
  remove: ["js/set", "b"],
  changeFields: ["js/map", { set: { a: 1 } }],
  changeScores: ["js/scores", { set: { a: 1 } }],
  renew: ["js/map", 600],
  getMembers: ["js/set", "a"],
  getFields: ["js/map", "a"],
  getScores: ["js/scores", "a"],
  countEntries: ["js/set"],
  ranking: ["js/scores"],
  update: ["js/newest", () => 1, newest],
  get: ["js/value", undefined],
  read: ["js/value"],
  put: ["js/value", 1],
  create: ["js/created", 1],
  delete: ["js/absent"],
  getMany: [["js/value"], undefined],
  readMany: [["js/value"]],
  putMany: [[["js/value", 1]]],
  deleteMany: [["js/absent"]],
  wait: ["js/counter"],
  watch: ["js/"],
  mirror: ["js/"],
  keys: ["js/"],
  records: ["js/"],
};

/** These methods need options and a strong key, so they have a test of their own. */
const LOCKS = ["lock", "withLock"];

/** These methods get an index as their options when they are passed to `map`. */
const CALLBACKS = ["read", "delete", "countEntries", "ranking"];

const CONSTRUCTORS: Record<string, (options: any) => unknown> = {
  Client: (options) => new Client(endpoints, options),
  SessionStore: (options) => new SessionStore(client, options),
  KeyvStore: (options) => new KeyvStore(client, options),
};

/** Calls a method, takes the first item of an iterator, and closes what stays open. */
async function call(method: string, ...parameters: unknown[]): Promise<void> {
  const result = await client[method](...parameters);
  if (result?.[Symbol.asyncIterator]) for await (const _ of result) break;
  await result?.close?.();
}

async function expectRefusal(result: Promise<unknown>, message: string): Promise<void> {
  await expect(result).rejects.toThrow(TypeError);
  await expect(result).rejects.toThrow(message);
  expect(requests).not.toHaveBeenCalled();
}

test("the table has every method", () => {
  const tested = ["constructor", ...Object.keys(METHODS), ...LOCKS];
  expect(Object.getOwnPropertyNames(Client.prototype).sort()).toEqual(tested.sort());
});

test.each(LOCKS)("%s refuses wrong options and a wrong key", async (method) => {
  await expectRefusal(call(method, "js/lock", 60), `The options of \`${method}\` must be an object`);
  await expectRefusal(call(method, "js/lock"), "A lock needs a `ttl`");
  await expectRefusal(call(method, 42, { ttl: 60 }), "must be a string or a Uint8Array");
});

test.each(Object.entries(METHODS))("%s refuses another argument in the place of its options", async (method, first) => {
  const numbers = CALLBACKS.includes(method) ? [] : [60];
  for (const wrong of [...numbers, "b", true, ["b"], new Date(), () => {}, AbortSignal.abort()])
    await expectRefusal(call(method, ...first, wrong), `The options of \`${method}\` must be an object`);
});

const READS = Object.keys(METHODS).filter((method) => /^(get|count|rank|read|wa|mirror|keys|records)/.test(method));
const WRITES = Object.keys(METHODS).filter((method) => !READS.includes(method));

test.each(WRITES)("%s refuses an unknown option, which may be a condition or a lifetime", async (method) => {
  for (const name of ["etag", "if_match", "expires"])
    await expectRefusal(call(method, ...METHODS[method]!, { [name]: "a" }), `\`${method}\` has no option "${name}"`);
  await call(method, ...METHODS[method]!, { absent: undefined, deadline: 20_000 });
});

test.each(READS)("%s works with an unknown option, and warns once", async (method) => {
  for (const _ of [1, 2]) await call(method, ...METHODS[method]!, { expires: 60, absent: undefined, deadline: 20_000 });
  expect(warn.mock.calls).toEqual([[expect.stringContaining(`\`${method}\` has no option "expires"`)]]);
});

test.each(Object.entries(METHODS))("%s refuses a key that is neither text nor bytes", async (method, [, ...rest]) => {
  for (const key of [42, { prefix: "js/" }, ["a", "b"], new Uint16Array([300])]) {
    const first = method === "putMany" ? [[key, 1]] : method.endsWith("Many") ? [key] : key;
    await expectRefusal(call(method, first, ...rest), "must be a string or a Uint8Array");
  }
});

test.each(Object.entries(CONSTRUCTORS))("the constructor of %s checks its options", (name, make) => {
  expect(() => make("second")).toThrow(`The options of \`${name}\` must be an object, got "second"`);
  make({ namespace: "a" });
  expect(warn.mock.calls).toEqual([[expect.stringContaining(`\`${name}\` has no option "namespace"`)]]);
});

test("documented options and absent ones cause no warning", async () => {
  const common = { deadline: 20_000, signal: new AbortController().signal, quorum: 2, strict: true, sites: 1 };
  const write = { ...common, ttl: 600 };
  await client.create("known/value", 1, write);
  const { clock, etag } = await client.read("known/value", common);
  await client.wait("known/value", { ...common, etag, timeout: 0 });
  await client.put("known/value", 2, { ...write, clock });
  await client.update("known/value", () => 3, Math.max, write);
  await client.renew("known/value", 600, { ...common, ifMatch: "*" });
  await client.delete("known/value", { ...common, ifMatch: "*" });
  await client.insert("known/set", "a", { ...write, minimal: true });
  await client.changeFields("known/map", { set: { a: 1 } }, { ...write, ifMatch: "", minimal: true });
  await client.ranking("known/scores", { ...common, lowestFirst: true });
  await client.putMany([[Buffer.from("known/bytes"), 1, { ttl: 60 }]], write);
  for (const none of [undefined, false, 0]) await client.put("known/value", 1, none);
  CONSTRUCTORS.Client!({ token: "a", deadline: 1, sites: 2, fetch });
  CONSTRUCTORS.SessionStore!({ prefix: "a/", ttl: 60 });
  CONSTRUCTORS.KeyvStore!({ prefix: "a/" });
  expect(warn).not.toHaveBeenCalled();
});

test("other arguments of the wrong shape are refused", async () => {
  await expectRefusal(client.putMany({ "js/value": 1 }), "use Object.entries");
  await expectRefusal(client.putMany([["js/value", 1, 60]]), "The options of `putMany entry` must be an object");
  await expectRefusal(client.changeFields("js/map", new Map([["a", 1]])), "must be an object with set, add or remove");
  await expectRefusal(client.changeScores("js/scores", 5), "must be an object with set, add or remove");
  await expectRefusal(client.wait("js/absent", { timeout: "1000" }), 'number of milliseconds, got "1000"');
  await expectRefusal(client.read("js/value", { deadline: "1000" }), 'number of milliseconds, got "1000"');
  expect(() => httpsFetch("ca.pem" as any)).toThrow("The options of `httpsFetch` must be an object");
  expect(() => fields(new Map() as any)).toThrow("must be an object");
});

test.each(CALLBACKS)("%s works as the callback of `map`, and warns", async (method) => {
  await Promise.all(["js/absent", "js/absent"].map(client[method].bind(client)));
  expect(requests).toHaveBeenCalledTimes(2);
  expect(warn.mock.calls).toEqual([[expect.stringContaining(`\`${method}\` must be an object`)]]);
});

test("other methods write through the `put` of a subclass", async () => {
  const written: unknown[] = [];
  class Noting extends Client {
    override put(...parameters: Parameters<Client["put"]>): ReturnType<Client["put"]> {
      written.push(parameters[1]);
      return super.put(...parameters);
    }
  }
  await new Noting(endpoints).create("js/noted", 1);
  await new Noting(endpoints).update("js/noted", () => 2, Math.max);
  expect(written).toEqual([1, 2]);
});
