import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

/** Starts a web application whose sessions are at this server. */
async function application(t, server) {
  const client = await createClient({ url: `redis://${server}` }).connect();
  const store = new RedisStore({ client });
  const listener = express()
    .use(session({ store, secret: "for tests", resave: false, saveUninitialized: false, cookie: { maxAge: 100_000 } }))
    .get("/visit", (request, answer) => {
      request.session.visits = (request.session.visits ?? 0) + 1;
      answer.json(request.session.visits);
    })
    .get("/show", (request, answer) => answer.json(request.session.visits ?? 0))
    .get("/logout", (request, answer) => request.session.destroy(() => answer.json(0)))
    .listen(0, "127.0.0.1");
  await once(listener, "listening");
  t.after(() => {
    listener.close();
    listener.closeAllConnections();
    return client.close();
  });
  return { store, url: `http://127.0.0.1:${listener.address().port}` };
}

test("connect-redis", async (t) => {
  const at = await Promise.all(process.env.SERVERS.split(",").map((server) => application(t, server)));
  let cookie = "";
  const open = async ({ url }, path) => {
    const answer = await fetch(url + path, { headers: { cookie } });
    cookie = answer.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return answer.json();
  };
  for (const n of [0, 1, 2]) assert.equal(await open(at[n], "/visit"), n + 1);
  assert.equal(await open(at[0], "/show"), 3);
  const sessions = await at[1].store.all();
  assert.deepEqual(sessions.map(({ visits }) => visits), [3]);
  await open(at[1], "/logout");
  assert.equal(await open(at[2], "/show"), 0);
  assert.equal(await at[0].store.length(), 0);
});
