import { createServer } from "node:http";
import { promisify } from "node:util";
import session, { type SessionData, type SessionOptions } from "express-session";
import { describe, expect, inject, test } from "vitest";
import { SessionStore } from "../src/express-session.js";
import { Client, newest } from "../src/index.js";
import { listen } from "./servers.js";

const client = new Client(inject("endpoints"));

type Handler = (session: any) => unknown;
const nothing: Handler = () => {};
const logOut: Handler = (session) => promisify(session.destroy).call(session);

/** Starts a web server. Its `logIn` returns a browser, whose `visit` runs a handler and returns the session it left. */
async function site(client: Client, options: Partial<SessionOptions> = {}) {
  const store = new SessionStore(client, { prefix: "web/" });
  const defaults = { secret: "test", resave: false, saveUninitialized: false, cookie: { maxAge: 60_000 } };
  const sessions = session({ store, ...defaults, ...options });
  const handlers: Handler[] = [];
  const server = createServer((incoming: any, outgoing) =>
    sessions(incoming, outgoing as any, async (error) => {
      if (error) throw error;
      await handlers[Number(incoming.url.slice(1))]!(incoming.session);
      outgoing.end(JSON.stringify({ ...incoming.session, cookie: undefined }));
    }),
  );
  const url = await listen(server);
  const send = (handler: Handler, cookie = "") =>
    fetch(`${url}/${handlers.push(handler) - 1}`, { headers: { cookie } });
  return async function logIn() {
    let key = "";
    const answer = await send((session) => ((key = `web/${session.id}`), (session.user = "ada")));
    await answer.text();
    const cookie = answer.headers.get("set-cookie")!.split(";")[0];
    return { key, visit: async (handler = nothing): Promise<any> => (await send(handler, cookie)).json() };
  };
}

/** Seconds until a key expires. */
const lifeOf = async (key: string) => ((await client.read(key)).expires[0]!.getTime() - Date.now()) / 1000;

/** Stores a session in the plain form. */
const storeWhole = (key: string, fields: object) =>
  client.put(key, newest.dump(undefined, { cookie: { originalMaxAge: 60_000, path: "/" }, ...fields }), { ttl: 30 });

describe.each([
  { name: "a session", races: 200 },
  { name: "a plain session", races: 30, isPlain: true },
])("$name", ({ races, isPlain }) => {
  const start = async (options?: Partial<SessionOptions>) => {
    const logIn = await site(client, options);
    return async () => {
      const browser = await logIn();
      if (isPlain) await storeWhole(browser.key, { user: "ada" });
      return browser;
    };
  };

  const isStored = async (key: string) => (await client.read(key)).values.length > 0;

  test("lives from request to request, and is renewed", async () => {
    const { key, visit } = await (await start())();
    await visit();
    expect(await lifeOf(key)).toBeCloseTo(60, -1);
    const odd = { value: [1], _value: 2, at: null, created: "today", "": 3, type: "a/b", base64: "" };
    await visit((session) => Object.assign(session, odd));
    await visit((session) => (session.value.push(2), delete session.user));
    expect(await visit()).toEqual({ ...odd, value: [1, 2] });
    await visit(logOut);
    expect(await visit()).toEqual({});
  });

  test("ends at a logout, whatever the browser sends at that moment", { timeout: 120_000 }, async () => {
    const logIn = await start();
    let alive = 0;
    const race = async () => {
      const { key, visit } = await logIn();
      await Promise.all([visit(), visit(logOut), visit((session) => session.user && (session.seen = 1))]);
      if ((await visit()).user || (await isStored(key))) alive++;
    };
    for (let i = 0; i < races; i += 5) await Promise.all(Array.from({ length: 5 }, race));
    expect(alive).toBe(0);
  });

  test.each([false, true])("is not restored by a slow request (resave: %s)", async (resave) => {
    const logIn = await start({ resave });
    const reload = (session: any) => promisify(session.reload).call(session);
    const slow: ((session: any, logOut: () => Promise<unknown>) => Promise<unknown>)[] = [
      (_, logOut) => logOut(),
      (session, logOut) => ((session.seen = 1), logOut()),
      (session, logOut) => reload(session).then(() => ((session.req.session.seen = 1), logOut())),
    ];
    for (const handler of slow) {
      const { key, visit } = await logIn();
      await visit((session) => handler(session, () => visit(logOut)));
      expect(await isStored(key)).toBe(false);
    }
  });

  test("keeps parallel changes of different fields", async () => {
    const { visit } = await (await start())();
    const names = [..."abcdefgh"];
    let arrived = 0;
    const together = async (change: () => unknown) => {
      arrived++;
      await expect.poll(() => arrived, { timeout: 15_000 }).toBe(names.length + 1);
      change();
    };
    await Promise.all([
      ...names.map((name) => visit((session) => together(() => (session[name] = name)))),
      visit((session) => together(() => delete session.user)),
    ]);
    expect(await visit()).toEqual(Object.fromEntries(names.map((name) => [name, name])));
  });

  test("does not end when its last field is removed", async () => {
    const { visit } = await (await start())();
    await visit(async (session) => (await visit((other) => delete other.user), (session.theme = "dark")));
    expect(await visit()).toEqual({ theme: "dark" });
  });

  test("is followed by that of a slow login, although it has ended", async () => {
    const { visit } = await (await start())();
    let key = "";
    await visit(async (session) => {
      await visit(logOut);
      await promisify(session.regenerate).call(session);
      key = `web/${Object.assign(session.req.session, { name: "bob" }).id}`;
    });
    expect((await client.get(key)).value).toEqual({ name: "bob", cookie: expect.anything() });
  });

  test("keeps a lifetime that a request gave to its cookie", async () => {
    const { key, visit } = await (await start())();
    await visit((session) => (session.cookie.maxAge = 900_000));
    let left = 0;
    await visit((session) => (left = session.cookie.maxAge / 1000));
    expect([left, await lifeOf(key)]).toEqual([expect.closeTo(900, -2), expect.closeTo(900, -2)]);
  });
});

test("a session is a map, and a renewal does not write it", async () => {
  const { key, visit } = await (await site(client))();
  const { etag, type, values } = await client.read(key);
  expect([type, values[0].user]).toEqual(["map", "ada"]);
  await client.renew(key, 5000);
  let left = 0;
  await visit((session) => (left = session.cookie.maxAge / 1000));
  expect([left, await lifeOf(key)]).toEqual([expect.closeTo(5000, -2), expect.closeTo(60, -1)]);
  expect(await client.read(key)).toMatchObject({ etag });
});

test("saves that a request does not wait for keep their order", async () => {
  const { visit } = await (await site(client))();
  await visit((session) => ((session.user = "bob"), session.save(), (session.user = "ada")));
  expect(await visit()).toEqual({ user: "ada" });
});

test("a session may be too large for a map", async () => {
  const { visit } = await (await site(client))();
  await visit((session) => (session.text = "a".repeat(700_000)));
  expect((await visit()).text).toHaveLength(700_000);
});

test("a map that version 0.1 of the client has written back as a plain value is still a session", async () => {
  const { key, visit } = await (await site(client))();
  await client.put(key, await client.get(key), { ttl: 60 });
  await visit((session) => (session.theme = "light"));
  expect(await visit()).toEqual({ user: "ada", theme: "light" });
});

test("parallel removals leave nothing in the copy, and the copy is never shown", async () => {
  const { key, visit } = await (await site(client))();
  await visit((session) => Object.assign(session, { card: "4111", theme: "dark" }));
  await visit(async (session) => (await visit((other) => delete other.card), delete session.user));
  expect((await client.get(key)).value).toEqual({ theme: "dark", cookie: expect.anything() });
  await client.changeFields(key, { remove: ["theme"] });
  expect(await visit()).toEqual({});
});

test("what a change on the other side of a cut leaves after a logout is no session", async () => {
  const { key, visit } = await (await site(client))();
  const { created, user, ...changed } = await client.get(key);
  await visit(logOut);
  await client.changeFields(key, { set: { ...changed, role: "admin" } });
  expect(await visit()).toEqual({});
});

test("a plain session is changed although a cut has left a map beside it", async () => {
  const { key, visit } = await (await site(client))();
  const { value } = await client.get(key);
  await client.changeFields(key, { remove: ["created"] });
  await client.put(key, newest.dump(undefined, value), { clock: "none" });
  expect((await client.read(key)).values).toHaveLength(2);
  await visit((session) => (session.user = "bob"));
  expect(await visit()).toEqual({ user: "bob" });
});

test("a login needs no majority, and a replaced session is never mixed with its successor", async () => {
  // As on the small side of a cut, which also loses its last node before a plain write.
  const through: typeof fetch = async (url, init) => {
    const headers = new Headers(init!.headers);
    const isRefused = init!.method === "PUT" || headers.has("if-match") || headers.has("if-none-match");
    const refusal = '{"message":"Too few","code":"quorum_not_met","outcome":"not_applied"}';
    return isRefused ? new Response(refusal, { status: 503 }) : fetch(url, init);
  };
  const store = new SessionStore(new Client(inject("endpoints"), { fetch: through, deadline: 2000 }), {
    prefix: "cut/",
  });
  const set = (fields: object) => promisify(store.set.bind(store))("a", { cookie: {}, ...fields } as SessionData);
  await set({ user: "ada", role: "admin" });
  await expect(set({ user: "eve" })).rejects.toMatchObject({ code: "deadline_exceeded" });
  expect(await client.get("cut/a")).toMatchObject({ user: "ada", role: "admin" });
});

test("sessions are listed, replaced, renewed and cleared", async () => {
  const store = new SessionStore(client, { prefix: "other/", ttl: 100 });
  const call = <T>(method: (...args: any[]) => void, ...args: unknown[]) =>
    promisify<T>(method.bind(store, ...args) as any)();
  const sessionFor = (user: string, seconds?: number) =>
    ({
      user,
      cookie: { originalMaxAge: null, ...(seconds && { expires: new Date(Date.now() + seconds * 1000) }) },
    }) as SessionData;
  const lives = (id: string) => lifeOf(`other/${id}`);

  await call(store.set, "a", { ...sessionFor("eve"), replaced: true });
  await call(store.set, "a", sessionFor("ada"));
  await call(store.set, "b", sessionFor("bob", 500));
  expect([await lives("a"), await lives("b")]).toEqual([expect.closeTo(100, -1), expect.closeTo(500, -1)]);
  expect(await call(store.get, "a")).toEqual(sessionFor("ada"));
  expect(await call(store.get, "c")).toBeNull();

  await call(store.touch, "b", sessionFor("ignored", 900));
  expect(await lives("b")).toBeCloseTo(900, -1);
  expect(await call(store.all)).toMatchObject({ a: { user: "ada" }, b: { user: "bob" } });
  expect(await call(store.length)).toBe(2);

  await call(store.destroy, "a");
  await call(store.touch, "a", sessionFor("ada"));
  expect(await call(store.get, "a")).toBeNull();
  await call(store.clear);
  expect(await call(store.length)).toBe(0);
});
