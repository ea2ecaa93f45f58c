import assert from "node:assert/strict";
import { on, once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";

/** Starts a socket.io server that uses this node, and connects one browser to it. */
async function application(t, server) {
  const clients = await Promise.all([0, 1].map(() => createClient({ url: `redis://${server}` }).connect()));
  const listener = createServer().listen(0, "127.0.0.1");
  const io = new Server(listener, { adapter: createAdapter(...clients) });
  await once(listener, "listening");
  const browser = connect(`http://127.0.0.1:${listener.address().port}`, { transports: ["websocket"] });
  t.after(async () => {
    browser.close();
    await io.close();
    await Promise.all(clients.map((client) => client.close()));
  });
  const lines = on(browser, "line");
  await once(browser, "connect");
  return { io, id: browser.id, read: async () => (await lines.next()).value[0] };
}

test("socket.io", { timeout: 60_000 }, async (t) => {
  const at = await Promise.all(process.env.SERVERS.split(",").map((server) => application(t, server)));
  // The adapter does not wait for its subscriptions. It counts the servers with PUBSUB NUMSUB.
  for (const { io } of at) {
    while ((await io.of("/").adapter.serverCount()) !== 3) await setTimeout(20, null, { signal: t.signal });
  }

  const lines = ["größe", Buffer.from([0, 255, 13, 10]), ...Array(20).keys()];
  for (const { io } of at) {
    for (const line of lines) io.emit("line", line);
    for (const { read } of at) for (const line of lines) assert.deepEqual(await read(), line);
  }

  at[0].io.to(at[1].id).emit("line", "private");
  at[0].io.emit("line", "public");
  assert.equal(await at[1].read(), "private");
  for (const { read } of at) assert.equal(await read(), "public");

  // This waits for a response from every server.
  const ids = at.map(({ id }) => id).sort();
  assert.deepEqual((await at[1].io.fetchSockets()).map(({ id }) => id).sort(), ids);
});
