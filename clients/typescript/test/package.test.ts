import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";

const run = (code: string, ...flags: string[]) =>
  execFileSync(process.execPath, [...flags, "--eval", code], { encoding: "utf8" }).trim();

test("require() works in a Node.js that cannot require ES modules, such as 18", () => {
  const flags = ["--no-experimental-require-module"].filter((flag) => process.allowedNodeEnvironmentFlags.has(flag));
  const code = `const client = new (require("quorate").Client)("http://127.0.0.1:1");
    const { httpsFetch } = require("quorate/https"), { KeyvStore } = require("quorate/keyv");
    const store = new (require("quorate/express-session").SessionStore)(client);
    console.log(typeof httpsFetch, typeof KeyvStore, store instanceof require("express-session").Store);`;
  expect(run(code, ...flags)).toBe("function function true");
});

test("require() and import share their classes wherever Node.js can require ES modules", () => {
  const code = `import("quorate").then(({ QuorateError }) =>
    console.log((QuorateError === require("quorate").QuorateError) === !!process.features.require_module))`;
  expect(run(code)).toBe("true");
});
