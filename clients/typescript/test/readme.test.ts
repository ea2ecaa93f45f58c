import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { promisify } from "node:util";
import { expect, inject, test } from "vitest";
import { admin, startCluster } from "./cluster.js";

const examples = [...readFileSync("README.md", "utf8").matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code!);
const [adapters, secure] = examples.splice(-2);

/** Runs an example as a user would, and compares what it prints with its comments. */
async function run(code: string, endpoints: string[]) {
  const here = code.replace(
    /https?:\/\/127.0.0.1:8(\d)\d0/g,
    (url) => endpoints[["80", "90", "00"].indexOf(url.slice(-2))]!,
  );
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", here], {
    timeout: 20_000,
  });
  expect(stdout.split("\n").slice(0, -1)).toEqual(
    [...code.matchAll(/^ *console.log.* \/\/ (.*)$/gm)].map(([, text]) => text),
  );
}

test("the examples of the calls", async () => {
  await admin(inject("endpoints"), "strong", "set", "lock/");
  await run(examples.join(""), inject("endpoints"));
});

test("the adapters", async () => {
  const given = `import { Client } from "quorate";
    const client = new Client("http://127.0.0.1:8080"), secret = "test", app = { use() {} };`;
  const used = 'await cache.set("readme", 1);\nconsole.log(await cache.get("readme")); // 1';
  await run(given + adapters + used, inject("endpoints"));
});

test("tokens and TLS", async () => {
  const cluster = await startCluster(["--secure"]);
  const code = secure!.replace(/"(ca.pem|client-token)"/g, `"${cluster.dir}/secure/$1"`);
  await run(`${code}\nawait client.put("a", 1);\nconsole.log(await client.get("a")); // 1`, cluster.endpoints).finally(
    cluster.stop,
  );
});
