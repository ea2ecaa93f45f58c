import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import KeyvRedis from "@keyv/redis";
import Keyv from "keyv";

test("@keyv/redis", { timeout: 60_000 }, async (t) => {
  const at = process.env.SERVERS.split(",").map((server) => new Keyv(new KeyvRedis(`redis://${server}`)));
  t.after(() => Promise.all(at.map((keyv) => keyv.disconnect())));
  for (const keyv of at) keyv.on("error", assert.ifError);
  assert.equal(await at[0].set("cart", { milk: 2 }, 100_000), true);
  await at[0].setMany([
    { key: "a", value: 1 },
    { key: "b", value: 2, ttl: 100_000 },
  ]);
  assert.deepEqual(await at[1].get(["cart", "a", "absent"]), [{ milk: 2 }, 1, undefined]);
  assert.deepEqual(await at[1].hasMany(["b", "absent"]), [true, false]);
  assert.deepEqual(await at[2].deleteMany(["a"]), [true]);
  // `has` asks the server, while `get` would compare the times itself.
  await at[2].set("brief", 1, 50);
  while (await at[0].has("brief")) await setTimeout(20);
  const entries = [];
  for await (const entry of at[0].iterator()) entries.push(entry);
  assert.deepEqual(Object.fromEntries(entries), { b: 2, cart: { milk: 2 } });
  await at[1].clear();
  assert.equal(await at[2].has("cart"), false);
});
