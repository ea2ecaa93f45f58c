import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { Client, type Lock } from "../src/index.js";
import { admin, startCluster, type Cluster } from "./cluster.js";

let cluster: Cluster;
let client: Client;
beforeAll(async () => {
  cluster = await startCluster();
  await admin(cluster.endpoints, "strong", "set", "lock/");
  client = new Client(cluster.endpoints);
});
afterAll(() => cluster.stop());

const ttl = 60;
const LOST = { code: "lock_lost" };
const BUSY = { code: "lock_busy" };

/** A client whose first request with this method and path goes to `fault`. */
function faulty(line: string, fault: (send: () => Promise<Response>) => Promise<Response>): Client {
  let isUsed = false;
  onTestFinished(() => expect(isUsed).toBe(true));
  const through: typeof fetch = (url, init) => {
    if (isUsed || `${init!.method} ${decodeURIComponent(new URL(String(url)).pathname)}` !== line)
      return fetch(url, init);
    isUsed = true;
    return fault(() => fetch(url, { ...init, signal: null }));
  };
  return new Client(cluster.endpoints, { fetch: through });
}

test("a lock excludes others until it is released", async () => {
  const first = await client.lock("lock/one", { ttl });
  const began = performance.now();
  await expect(client.lock("lock/one", { ttl, timeout: 300 })).rejects.toMatchObject(BUSY);
  expect(performance.now() - began).toBeGreaterThanOrEqual(300);
  const signal = AbortSignal.timeout(100);
  await expect(client.lock("lock/one", { ttl, signal })).rejects.toMatchObject({ code: "aborted" });
  const expiry = async () => Number((await client.read("lock/one")).expires[0]);
  const before = await expiry();
  await first.renew();
  expect(await expiry()).toBeGreaterThan(before);
  await first.release();
  const second = await client.withLock("lock/one", { ttl, timeout: 0 }, async (lock) => {
    await first.release();
    await expect(first.renew()).rejects.toMatchObject(LOST);
    return lock.fence;
  });
  expect([first.fence, second]).toEqual([1, 2]);
});

test("an expired lock is lost, and does not release its successor", async () => {
  let second: Lock | undefined;
  const work = async (first: Lock) => {
    second = await client.lock("lock/expired", { ttl });
    expect(second.fence).toBeGreaterThan(first.fence);
    await expect(first.renew()).rejects.toMatchObject(LOST);
  };
  await expect(client.withLock("lock/expired", { ttl: 1 }, work)).rejects.toMatchObject(LOST);
  await second!.release();
});

test("an error of the work releases the lock, and takes precedence", async () => {
  const fail = () => Promise.reject(new RangeError());
  await expect(client.withLock("lock/throws", { ttl }, fail)).rejects.toThrow(RangeError);
  const loseAndFail = () => client.delete("lock/throws").then(fail);
  await expect(client.withLock("lock/throws", { ttl, timeout: 0 }, loseAndFail)).rejects.toThrow(RangeError);
});

test.each([
  ["ordinary", "lock/fences"],
  ["lock/refused", "ordinary"],
])("the lock %s with the counter %s is refused, since one is not strong", async (key, fenceKey) => {
  await expect(client.lock(key, { ttl, fenceKey })).rejects.toMatchObject({ code: "not_strong" });
  expect(await client.getMany([key, fenceKey])).toEqual([undefined, undefined]);
});

test("a lock needs a lifetime, and a counter that never expires", async () => {
  await expect(client.lock("lock/a", undefined as any)).rejects.toThrow("needs a `ttl`");
  await admin(cluster.endpoints, "expiry", "set", "lock/max/", "--max", "1h");
  const probe = () => client.put("lock/max/probe", 1).then(() => client.read("lock/max/probe"));
  await expect.poll(async () => (await probe()).expires[0], { timeout: 15_000 }).toBeTruthy();
  await expect(client.lock("lock/max/a", { ttl })).rejects.toMatchObject({ code: "fence_expires" });
  await client.withLock("lock/max/a", { ttl, timeout: 0, fenceKey: "lock/shared" }, () => {});
});

test.each(["PUT /kv/*", "PATCH /v1/*/fence", "PATCH /v1/*", "DELETE /kv/*"])(
  "a lost answer to %s causes no error",
  async (line) => {
    const key = `lock/lost/${line}`;
    const lossy = faulty(line.replace("*", key), (send) => send().then(() => Promise.reject(new Error("lost"))));
    const fence = await lossy.withLock(key, { ttl, timeout: 0 }, (lock) => lock.fence);
    expect(await client.getMany([key, `${key}/fence`])).toEqual([undefined, fence]);
  },
);

test("a number that was drawn after the expiry is not used", async () => {
  let successor: Lock | undefined;
  const paused = faulty("PATCH /v1/lock/paused/fence", async (send) => {
    successor = await client.lock("lock/paused", { ttl });
    return send();
  });
  await expect(paused.lock("lock/paused", { ttl: 1, timeout: 0 })).rejects.toMatchObject(BUSY);
  await successor!.release();
});

test("a delayed attempt does not revive an expired lock", async () => {
  let delayed: (() => Promise<Response>) | undefined;
  const hanging = faulty("PUT /kv/lock/delayed", async (send) => {
    delayed = send;
    throw new Error("the node hangs");
  });
  const first = await hanging.lock("lock/delayed", { ttl: 2 });
  await client.withLock("lock/delayed", { ttl }, () => {});
  expect((await delayed!()).status).toBe(201);
  await expect(first.renew()).rejects.toMatchObject(LOST);
});

test("clients take turns with rising numbers while a node is killed", async () => {
  const fences: number[] = [];
  const add = async (lock: Lock) => {
    await client.put("lock/kill/count", ((await client.get("lock/kill/count")) ?? 0) + 1);
    if (fences.push(lock.fence) === 10) process.kill(cluster.pids[0]!, "SIGKILL");
  };
  const work = async () => {
    const own = new Client(cluster.endpoints);
    for (let i = 0; i < 8; i++) await own.withLock("lock/kill", { ttl: 20 }, add);
  };
  await Promise.all([work(), work(), work(), work()]);
  expect(await client.get("lock/kill/count")).toBe(32);
  expect(fences).toEqual([...new Set(fences)].sort((a, b) => a - b));
});

test("a huge key is changed by its fields, and not listed as absent", async () => {
  for (let number = 0; number < 10; number++) {
    await client.changeFields("lock/huge", { set: { [`f${number}`]: "x".repeat(900_000) } }, { minimal: true });
  }
  const listed = await client.records("lock/huge").next();
  expect(listed.value).toMatchObject({ huge: true, values: [], type: "map" });
  await expect(client.get("lock/huge")).rejects.toMatchObject({ code: "huge_key" });
  const mirror = await client.mirror("lock/huge");
  onTestFinished(() => mirror.close());
  expect(() => mirror.get("lock/huge")).toThrow("read its entries by name");
  expect(await client.renew("lock/huge", 60)).toBe(true);
  expect(await client.delete("lock/huge")).toBe(true);
});
