import { execFile, execFileSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { expect, onTestFinished, test } from "vitest";

const run = (code: string) => execFileSync(process.execPath, ["--eval", code], { encoding: "utf8" }).trim();

test("require() works for each part of the package", () => {
  const code = `const client = new (require("quorate").Client)("http://127.0.0.1:1");
    const { httpsFetch } = require("quorate/https"), { KeyvStore } = require("quorate/keyv");
    const store = new (require("quorate/express-session").SessionStore)(client);
    console.log(typeof httpsFetch, typeof KeyvStore, store instanceof require("express-session").Store);`;
  expect(run(code)).toBe("function function true");
});

test("require() and import share their classes", () => {
  const code = `import("quorate").then(({ QuorateError }) =>
    console.log(QuorateError === require("quorate").QuorateError))`;
  expect(run(code)).toBe("true");
});

test.each(["npm install", "pnpm add"])("the README's `%s` gets a working client from unbuilt sources", async (tool) => {
  const root = mkdtempSync(join(tmpdir(), "quorate-install-"));
  onTestFinished(() => rmSync(root, { recursive: true }));
  const filter = (path: string) => !["dist", "node_modules"].includes(path);
  cpSync(".", join(root, "clients/typescript"), { recursive: true, filter });
  const commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm client";
  execFileSync("sh", ["-c", commit], { cwd: root });
  const cwd = join(root, "project");
  mkdirSync(cwd);
  writeFileSync(join(cwd, "package.json"), "{}");
  // `npm test` passes its own flags on in these variables.
  const env = { ...process.env, npm_config_ignore_scripts: "false", npm_config_audit: "false" };
  const [, line] = readFileSync("README.md", "utf8").match(new RegExp(`^(${tool} .*?) +# `, "m"))!;
  const install = line!.replace("…", root).replace("URL", `file://${root}`).replace(/^pnpm/, "npx -y pnpm@10.34.10");
  const use = `node -p 'typeof require("quorate").Client' && node -e 'import("quorate")'`;
  const script = `${install} >&2 && rm -rf ../clients ../.git && ${use}`;
  const { stdout } = await promisify(execFile)("sh", ["-c", script], { cwd, env });
  expect(stdout).toBe("function\n");
}, 180_000);
