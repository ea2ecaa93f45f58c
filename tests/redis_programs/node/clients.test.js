import assert from "node:assert/strict";
import { test } from "node:test";
import Redis from "ioredis";
import { createClient } from "redis";

const urls = process.env.SERVERS.split(",").map((server) => `redis://${server}`);
const upTo = (last) => Array.from({ length: last }, (_, n) => n + 1);

test("node-redis", async (t) => {
  const at = await Promise.all(urls.map((url) => createClient({ url, database: 1 }).connect()));
  t.after(() => Promise.all(at.map((client) => client.close())));
  assert.equal(await at[0].set("text", "größe", { expiration: { type: "EX", value: 100 } }), "OK");
  assert.equal(await at[0].hSet("hash", { name: "Ada", age: 36 }), 2);
  assert.equal(await at[0].sAdd("set", ["a", "b"]), 2);
  assert.deepEqual(await at[1].mGet(["text", "absent"]), ["größe", null]);
  assert.deepEqual({ ...(await at[1].hGetAll("hash")) }, { name: "Ada", age: "36" });
  assert.deepEqual((await at[1].sMembers("set")).sort(), ["a", "b"]);
  // The client sends these at once, through its one connection.
  assert.deepEqual(await Promise.all(upTo(200).map(() => at[2].incr("visits"))), upTo(200));
  assert.deepEqual(await at[0].multi().incr("visits").expire("visits", 100).exec(), [201, 1]);
  const keys = [];
  for await (const some of at[1].scanIterator()) keys.push(...some);
  assert.deepEqual(keys.sort(), ["hash", "set", "text", "visits"]);
});

test("ioredis", async (t) => {
  const at = urls.map((url) => new Redis(`${url}/2`));
  t.after(() => Promise.all(at.map((client) => client.quit())));
  const bytes = Buffer.from([0, 255, 13, 10]);
  assert.equal(await at[0].set("bytes", bytes, "PX", 100_000, "NX"), "OK");
  assert.equal(await at[1].set("bytes", "other", "NX"), null);
  assert.deepEqual(await at[2].getBuffer("bytes"), bytes);
  assert.equal(await at[0].hset("hash", { name: "Ada" }), 1);
  assert.deepEqual(await at[1].hgetall("hash"), { name: "Ada" });
  await Promise.all(upTo(90).map((n) => at[n % 3].incr("visits")));
  const [[, visits], [refusal]] = await at[0].multi().incr("visits").incr("hash").exec();
  assert.equal(visits, 91);
  assert.match(refusal.message, /^WRONGTYPE/);
  const keys = [];
  for await (const some of at[1].scanStream({ match: "*s" })) keys.push(...some);
  assert.deepEqual(keys.sort(), ["bytes", "visits"]);
});
