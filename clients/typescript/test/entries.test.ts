import { expect, inject, test } from "vitest";
import { Client } from "../src/index.js";

const endpoints = inject("endpoints");
const client = new Client(endpoints);

test("scores are changed and ranked", async () => {
  const key = "entries/scores";
  const set = { top: Infinity, huge: 1e300, long: 2 ** 56, ten: 10, nine: 9, tiny: -1e-7, bottom: -Infinity };
  expect(await client.ranking(key)).toEqual([]);
  expect(await client.changeScores(key, { set })).toEqual(set);
  expect((await client.ranking(key)).map(({ member, score }) => [member, score])).toEqual(Object.entries(set));
  expect(await client.changeScores(key, { add: { ten: -10.5 }, remove: "bottom" })).toEqual({ ten: -0.5 });
  expect((await client.ranking(key, { lowestFirst: true }))[0]).toEqual({ member: "ten", score: -0.5 });
  expect((await client.get(key)).top).toBe("inf");
  await expect(client.changeScores(key, { add: { top: -Infinity } })).rejects.toMatchObject({ code: "overflow" });
  for (const ada of [NaN, "1", undefined] as number[])
    await expect(client.changeScores(key, { set: { ada } })).rejects.toThrow('The score of "ada"');
  expect(await client.changeScores(key, { remove: Object.keys(set) })).toEqual({});
  expect([await client.getScores(key, "top"), await client.countEntries(key)]).toEqual([{}, 0]);
});

test("any string names an entry", async () => {
  const [set, map, scores] = ["entries/odd set", "entries/odd map", "entries/odd scores"];
  const inByteOrder = ["", "%41", "10", "9", "__proto__", "a b", "a&entry='#", "a+b", "toJSON", "\uff5e", "\u{1f600}"];
  for (const name of inByteOrder) {
    expect(await client.insert(set, name, { minimal: true })).toEqual([name]);
    expect(await client.changeFields(map, { set: { [name]: "inf" } }, { minimal: true })).toEqual({ [name]: "inf" });
    await client.changeScores(scores, { set: { [name]: Infinity } });
    expect(await client.getMembers(set, ["absent", name])).toEqual([name]);
    expect(Object.entries(await client.getFields(map, name))).toEqual([[name, "inf"]]);
    expect(Object.entries(await client.getScores(scores, name))).toEqual([[name, Infinity]]);
  }
  expect((await client.ranking(scores)).map(({ member }) => member).reverse()).toEqual(inByteOrder);
  expect([await client.getFields(map, []), await client.countEntries(map)]).toEqual([{}, inByteOrder.length]);
  expect(await client.getMembers(set, ["9", "long".repeat(50_000)])).toEqual(["9"]);
});

test("other entries are not transferred", async () => {
  const key = "entries/part";
  await client.changeScores(key, { set: { unrelated: 1 } });
  let received = "";
  const observed = new Client(endpoints, {
    async fetch(url, init) {
      const response = await fetch(url, init);
      received += await response.clone().text();
      return response;
    },
  });
  await observed.changeScores(key, { add: { a: 1 } });
  expect([await observed.getScores(key, "a"), await observed.countEntries(key)]).toEqual([{ a: 1 }, 2]);
  expect(received).not.toContain("unrelated");
});

test("entries are read only from their type", async () => {
  const [plain, both] = ["entries/plain", "entries/both"];
  await client.put(plain, { a: 1 });
  const calls = [client.getFields(plain, "a"), client.ranking(plain), client.countEntries(plain)];
  for (const result of await Promise.allSettled(calls))
    expect(result).toMatchObject({ reason: { code: "wrong_type" } });
  await client.changeScores(both, { set: { a: 2 } });
  await client.put(both, { a: 1 }, { clock: "none" });
  expect(await client.getScores(both, "a")).toEqual({ a: 2 });
});

test("a list is read and not updated", async () => {
  const key = "entries/jobs";
  const body = JSON.stringify({ key, type: "list", value: [["b", "a", "b"]] });
  const headers = { "content-type": "application/json" };
  await fetch(`${endpoints[0]}/v1/?import=replace`, { method: "POST", headers, body });
  expect(await client.read(key)).toMatchObject({ values: [["b", "a", "b"]], type: "list" });
  await expect(client.update(key, () => [], (a) => a)).rejects.toThrow("use a Redis client");
});
