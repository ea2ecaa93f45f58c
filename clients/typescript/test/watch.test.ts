import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { afterEach, expect, inject, onTestFinished, test, vi } from "vitest";
import { httpsFetch } from "../src/https.js";
import { Client, type Found, type Key, type WatchEvent } from "../src/index.js";
import { startCluster } from "./cluster.js";
import { closed } from "./servers.js";

vi.setConfig({ testTimeout: 120_000 });
afterEach(() => void vi.useRealTimers());

const client = new Client(inject("endpoints"), { deadline: 60_000 });
const eventually = <T>(value: () => T) => expect.poll(value, { timeout: 60_000 });
const values = (records: Map<Key, Found>) =>
  Object.fromEntries([...records].map(([key, { values }]) => [key, values[0]]));

/** The next event that fits. */
async function next(events: AsyncGenerator<WatchEvent>, fits = (_: any) => true): Promise<any> {
  for (;;) {
    const { value } = await events.next();
    if (fits(value)) return value;
  }
}

test("wait ends with a change, the timeout or the signal", async () => {
  expect(await client.wait("awaited", { timeout: 100 })).toBeUndefined();
  const created = client.wait("awaited");
  const { etag } = await client.put("awaited", 1);
  expect(await created).toMatchObject({ values: [1], etag });
  expect(await client.wait("awaited", { etag, timeout: 2000 })).toBeUndefined();
  await expect(client.wait("awaited", { etag, signal: AbortSignal.timeout(100) })).rejects.toMatchObject({
    code: "aborted",
  });
  const deleted = client.wait("awaited", { etag });
  await client.delete("awaited");
  expect(await deleted).toMatchObject({ values: [] });
});

test("a watch has the keys and then their changes, until its signal aborts", async () => {
  await client.put("watched/a", { text: "line\u2028end", large: 2n ** 70n });
  const controller = new AbortController();
  const events = client.watch("watched/", { signal: controller.signal });
  const found = { values: [{ text: "line\u2028end", large: 2n ** 70n }] };
  expect(await next(events)).toMatchObject({ type: "put", key: "watched/a", found });
  await next(events, ({ type }) => type === "ready");
  const key = new Uint8Array([...new TextEncoder().encode("watched/"), 255]);
  await client.add(key, 2);
  expect(await next(events, ({ key }) => key instanceof Uint8Array)).toMatchObject({
    key,
    found: { values: [2], type: "counter" },
  });
  await client.renew(key, 1);
  expect(await next(events, ({ type }) => type === "delete")).toEqual({ type: "delete", key });
  const last = events.next();
  controller.abort();
  expect(await last).toEqual({ done: true, value: undefined });
});

test("a mirror with TLS outlives its node, and ends when its token is revoked", async () => {
  const cluster = await startCluster(["--secure"]);
  onTestFinished(cluster.stop);
  const file = (name: string) => readFileSync(`${cluster.dir}/secure/${name}`, "utf8");
  const [tokens, before] = [`${cluster.dir}/secure/client-tokens`, file("client-tokens")];
  const token = execFileSync(process.env.QUORATE!, ["token", "new", "mirror", "*", "--read", "--file", tokens], {
    encoding: "utf8",
    stdio: "pipe",
  }).trim();
  const options = { fetch: httpsFetch({ ca: file("ca.pem") }), deadline: 60_000 };
  for (const url of cluster.endpoints) {
    await eventually(() => new Client(url, { ...options, token }).read("a").catch(() => false)).toBeTruthy();
  }
  const writer = new Client(cluster.endpoints, { ...options, token: file("client-token") });
  await writer.put("config/old", 1);

  let watched = "";
  const noting: typeof fetch = (url, init) => {
    watched = new URL(`${url}`).origin;
    return options.fetch(url, init);
  };
  const mirror = await new Client(cluster.endpoints, { ...options, token, fetch: noting }).mirror("config/");
  expect([mirror.get("config/old"), mirror.isCurrent]).toEqual([1, true]);
  process.kill(cluster.pids[cluster.endpoints.indexOf(watched)]!, "SIGKILL");
  await writer.delete("config/old");
  await writer.put("config/new", 2);
  await eventually(() => [values(mirror.records()), mirror.isCurrent]).toEqual([{ "config/new": 2 }, true]);

  writeFileSync(tokens, before);
  const follow = async () => {
    for await (const _ of mirror.snapshots());
  };
  await expect(follow()).rejects.toMatchObject({ code: "unauthorized" });
  expect(() => mirror.get("config/new")).toThrow(mirror.error);
});

test("a watch that reaches no node fails", async () => {
  await expect(new Client(await closed(), { deadline: 200 }).mirror()).rejects.toThrow("ECONNREFUSED");
  await expect(client.mirror("", { signal: AbortSignal.abort() })).rejects.toMatchObject({ code: "aborted" });
});

/** A client whose node sends events such as "put a 1". Each list is for one connection, and "end" ends it. */
function scripted(...connections: string[][]) {
  const streams: { send(...events: string[]): void; signal: AbortSignal }[] = [];
  const fetch: typeof globalThis.fetch = async (_, init) => {
    const signal = init!.signal!;
    const start = (controller: ReadableStreamDefaultController) => {
      signal.addEventListener("abort", () => controller.error(signal.reason));
      const send = (...events: string[]) => {
        for (const [name, key, value] of events.map((event) => event.split(" "))) {
          if (name === "end") return controller.close();
          const data = JSON.stringify({ key, value: [value], clock: value, code: key });
          for (const byte of new TextEncoder().encode(`:\n\nevent: ${name}\ndata: ${data}\n\n`))
            controller.enqueue(Uint8Array.of(byte));
        }
      };
      send(...(connections[streams.length] ?? []));
      streams.push({ send, signal });
    };
    return new Response(new ReadableStream({ start }), { headers: { "content-type": "text/event-stream" } });
  };
  return { client: new Client(inject("endpoints"), { fetch }), streams };
}

test("keys that vanish unseen are reported as deleted, and leaving the loop closes the connection", async () => {
  const { client, streams } = scripted(
    ["put ä 1", "ready", "delete unseen", "news", "error not_ready"],
    ["put ä 1", "put b 1", "end"],
    ["put ä 2", "ready", "reset", "ready"],
  );
  const seen = [];
  for await (const { type, key, error } of client.watch() as AsyncIterable<any>) {
    if (seen.push(`${type} ${key ?? error?.code ?? ""}`.trim()) === 11) break;
  }
  expect(seen.join()).toBe("put ä,ready,reset not_ready,put ä,put b,put ä,delete b,ready,reset,delete ä,ready");
  expect(streams.map(({ signal }) => signal.aborted)).toEqual([true, true, true]);
});

test("a mirror is never half filled", async () => {
  const { client, streams } = scripted(["put a 1", "put b 1", "ready"]);
  const mirror = await client.mirror();
  const snapshots = mirror.snapshots();
  expect(values((await snapshots.next()).value!)).toEqual({ a: "1", b: "1" });
  streams[0]!.send("reset", "put a 2", "put c 2", "end");
  await eventually(() => streams.length).toBe(2);
  expect([mirror.isCurrent, values(mirror.records())]).toEqual([false, { a: "1", b: "1" }]);
  streams[1]!.send("put a 2", "put d 2", "ready");
  expect(values((await snapshots.next()).value!)).toEqual({ a: "2", d: "2" });
  expect([mirror.isCurrent, mirror.has("b"), mirror.get(Uint8Array.of(100)), mirror.size]).toEqual([
    true,
    false,
    "2",
    2,
  ]);
  await mirror.close();
  expect([(await snapshots.next()).done, mirror.isCurrent]).toEqual([true, false]);
});

test("a silent connection is replaced", async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
  const { client, streams } = scripted(["ready"]);
  const mirror = await client.mirror();
  await vi.advanceTimersByTimeAsync(29_000);
  expect(mirror.isCurrent).toBe(true);
  await vi.advanceTimersByTimeAsync(4000);
  expect([mirror.isCurrent, mirror.error?.message, streams.length]).toEqual([
    false,
    expect.stringContaining("timed out"),
    2,
  ]);
  await mirror.close();
});
