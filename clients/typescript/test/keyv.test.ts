import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv from "keyv";
import Keyv6 from "keyv6";
import * as test from "vitest";
import { Client, newest } from "../src/index.js";
import { KeyvStore } from "../src/keyv.js";

const client = new Client(test.inject("endpoints"));

class BareKeyv extends Keyv {
  constructor(options: object) {
    super({ ...options, useKeyPrefix: false });
  }
}

test.describe.each([
  ["with", Keyv],
  ["without", BareKeyv as typeof Keyv],
])("Keyv %s a key prefix", (name, kind) => {
  const store = () => new KeyvStore(client, { prefix: `suite/${name}/` });
  test.describe("its suite", () => keyvTestSuite(test, kind, store));
  test.describe("its suite for iterators", () => keyvIteratorTests(test, kind, store));
});

test.test("keys without a prefix are kept as they are, also if they look prefixed", async () => {
  const keyv = new BareKeyv({ store: new KeyvStore(client, { prefix: "bare/" }), namespace: "app" });
  const entries = { a: 1, "app:a": 2, "user:1": 3 };
  for (const [key, value] of Object.entries(entries)) await keyv.set(key, value);
  const listed = [];
  for await (const entry of keyv.iterator!(undefined)) listed.push(entry);
  test.expect(Object.fromEntries(listed)).toEqual(entries);
  await keyv.clear();
  test.expect(await keyv.get(Object.keys(entries))).toEqual([undefined, undefined, undefined]);
});

test.test("what release 0.2 stored without a prefix is read, replaced and deleted", async () => {
  const keyv = new BareKeyv({ store: new KeyvStore(client, { prefix: "earlier/" }) });
  for (const key of ["a", "b"]) await client.put(`earlier/${key}`, newest.dump(undefined, '{"value":1}'));
  test.expect(await keyv.get(["a", "b"])).toEqual([1, 1]);
  await keyv.set("a", 2);
  test.expect([await keyv.get("a"), await keyv.delete("b")]).toEqual([2, true]);
  await keyv.clear();
  test.expect(await keyv.get(["a", "b"])).toEqual([undefined, undefined]);
});

test.test("two namespaces may share a store", async () => {
  const store = new KeyvStore(client, { prefix: "shared/" });
  const [a, b] = [new Keyv({ store, namespace: "a" }), new Keyv({ store, namespace: "b" })];
  await a.set("key", 1);
  await b.clear();
  test.expect(await client.get("shared/a:key", newest)).toBe('{"value":1}');
});

test.test("values expire in the store too", async () => {
  const keyv = new Keyv({ store: new KeyvStore(client, { prefix: "cache/" }), namespace: "app" });
  await keyv.set("a", 1, 60_000);
  const { expires } = await client.read("cache/app:a");
  test.expect(Math.abs(expires[0]!.getTime() - Date.now() - 60_000)).toBeLessThan(5000);
});

test.test("Keyv 6 takes the store as well", async () => {
  const of = (namespace: string) => new Keyv6({ store: new KeyvStore(client, { prefix: "six/" }), namespace });
  const [a, b] = [of("a"), of("b")];
  await Promise.all([a.set("key", { deep: [1] }, 60_000), b.set("key", 2)]);
  test.expect(await a.get("key")).toEqual({ deep: [1] });
  await a.clear();
  test.expect([await a.get("key"), await b.get("key")]).toEqual([undefined, 2]);
});

test.test("calls for many keys take one request, and answer as the single calls do", async () => {
  const methods: unknown[] = [];
  const counting: typeof fetch = (url, init) => {
    methods.push(init?.method);
    return fetch(url, init);
  };
  const store = (prefix: string) =>
    new KeyvStore(new Client(test.inject("endpoints"), { fetch: counting }), { prefix });
  const entries: { key: string; value: unknown; ttl?: number }[] = [
    { key: "a", value: 1, ttl: 60_000 },
    { key: "b", value: { expires: 5 } },
  ];
  const five = new Keyv({ store: store("many/5/") });
  test.expect(await five.setMany(entries)).toEqual([true, true]);
  test.expect(await five.getMany(["a", "b", "c"])).toEqual([1, { expires: 5 }, undefined]);
  test.expect(await five.hasMany(["a", "b", "c"])).toEqual([true, true, false]);
  test.expect([await five.deleteMany(["a", "c"]), await five.deleteMany(["b"])]).toEqual([false, true]);
  test.expect(methods).toEqual(["PATCH", "POST", "POST", "PATCH", "PATCH"]);
  await client.put("many/5/keyv:over", newest.dump(undefined, JSON.stringify({ value: 1, expires: Date.now() - 1 })));
  test.expect(await five.hasMany(["over"])).toEqual([false]);

  const six = new Keyv6({ store: store("many/6/"), namespace: "app" });
  test.expect(await six.setMany(entries)).toEqual([true, true]);
  test.expect(await six.getMany(["a", "c"])).toEqual([1, undefined]);
  test.expect(await six.deleteMany(["a", "c"])).toEqual([true, false]);
  test.expect(await six.hasMany(["a", "b"])).toEqual([false, true]);
});
