import { execFileSync } from "node:child_process";
import { expect, onTestFinished, test } from "vitest";
import { Client } from "../src/index.js";
import { startCluster } from "./cluster.js";

test("a write returns only when the other site has it", { timeout: 120_000 }, async () => {
  const { dir, endpoints, stop } = await startCluster(["--sites", "2", "--nodes", "1", "--share", "s/"]);
  onTestFinished(stop);
  const [eu, us] = [new Client(endpoints[0]!, { sites: 2, deadline: 60_000 }), new Client(endpoints[1]!)];
  expect([await eu.update("s/a", () => 1, Math.max), await us.get("s/a")]).toEqual([1, 1]);
  expect([await eu.add("s/n"), await us.get("s/n")]).toEqual([1, 1]);
  await eu.putMany([["s/b", 2]]);
  expect(await us.get("s/b")).toBe(2);

  const refused = { code: "parameter_invalid", outcome: "not_applied" };
  for (const sites of [0, 3]) await expect(eu.put("s/a", 3, { sites })).rejects.toMatchObject(refused);
  await expect(eu.put("local", 3)).rejects.toMatchObject(refused);
  await eu.put("local", 3, { sites: 1 });

  execFileSync(process.env.QUORATE!, ["dev", "cut", "us", "--dir", dir]);
  const soon = { deadline: 6000 };
  const writes = [eu.add("s/n"), eu.create("s/new", 1, soon), eu.delete("s/a", soon), eu.deleteMany(["s/b"], soon)];
  for (const result of await Promise.allSettled(writes))
    expect(result).toMatchObject({ reason: { status: 504, code: "deadline_exceeded", outcome: "unknown" } });
  expect(await eu.getMany(["s/n", "s/new", "s/a", "s/b"])).toEqual([2, 1, undefined, undefined]);
});
