import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:https";
import type { AddressInfo } from "node:net";
import { afterAll, beforeAll, expect, test } from "vitest";
import { httpsFetch } from "../src/https.js";
import { Client, union } from "../src/index.js";
import { startCluster, type Cluster } from "./cluster.js";

let cluster: Cluster;
const file = (name: string) => readFileSync(`${cluster.dir}/secure/${name}`, "utf8");
beforeAll(async () => void (cluster = await startCluster(["--secure"])));
afterAll(() => cluster.stop());

test("a token and an own certificate authority", async () => {
  const fetch = httpsFetch({ ca: file("ca.pem") });
  const client = new Client(cluster.endpoints, { token: file("client-token"), fetch });
  expect(await client.update("cart", (cart) => cart.add("tea"), union)).toEqual(new Set(["tea"]));
  await client.put("photo", new Uint8Array([1, 2, 3]));
  expect((await client.read("photo")).values[0].size).toBe(3);
  expect(await client.delete("photo")).toBe(true);

  const stranger = new Client(cluster.endpoints, { token: "wrong", fetch });
  await expect(stranger.get("cart")).rejects.toMatchObject({ code: "unauthorized", status: 401 });
  const distrustful = new Client(cluster.endpoints, { token: file("client-token"), deadline: 1000 });
  await expect(distrustful.get("cart")).rejects.toThrow("UNABLE_TO_VERIFY");
});

test("a token that may only write changes values without seeing them", async () => {
  const fetch = httpsFetch({ ca: file("ca.pem") });
  const args = ["token", "new", "meter", "*", "--write", "--file", `${cluster.dir}/secure/client-tokens`];
  const token = execFileSync(process.env.QUORATE!, args, { encoding: "utf8", stdio: "pipe" }).trim();
  const meter = new Client(cluster.endpoints[0]!, { token, fetch });
  await expect.poll(() => meter.get("usage").catch(({ code }) => code), { timeout: 15_000 }).toBe("forbidden");
  expect(await meter.add("usage", 5)).toBeUndefined();
  expect(await meter.changeFields("usages", { add: { today: 5 } })).toBeUndefined();
  expect(await new Client(cluster.endpoints, { token: file("client-token"), fetch }).get("usage")).toBe(5);
});

test("a client certificate, for a proxy that wants one", async () => {
  const [ca, cert, key] = [file("ca.pem"), file("cert.pem"), file("key.pem")];
  const proxy = createServer({ ca, cert, key, requestCert: true }, ({ method, url, headers }, outgoing) => {
    request(new URL(url!, cluster.endpoints[0]), { ca, method, headers }, (answer) => {
      answer.pipe(outgoing.writeHead(answer.statusCode!, answer.headers));
    }).end();
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  const endpoint = `https://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const get = (fetch: typeof globalThis.fetch, deadline?: number) =>
    new Client(endpoint, { token: file("client-token"), deadline, fetch }).get("absent");

  expect(await get(httpsFetch({ ca, cert, key }))).toBeUndefined();
  await expect(get(httpsFetch({ ca }), 500)).rejects.toMatchObject({ code: "deadline_exceeded" });
  proxy.close();
});
