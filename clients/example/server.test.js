import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { accessSync } from "node:fs";
import { get } from "node:http";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { Client } from "../typescript/dist/index.js";

/** Debian's Chromium, or the one that the environment names. */
const executablePath = process.env.CHROMIUM ?? "/usr/bin/chromium";

/** Starts the example for one test, and returns its URL. */
async function start(t) {
  assert(process.env.QUORATE, "Set QUORATE to the path of the program");
  const server = spawn(process.execPath, ["server.js"], {
    env: { ...process.env, PORT: "0" },
    stdio: ["ignore", "pipe", "inherit"],
  });
  t.after(() => server.kill());
  for await (const line of createInterface(server.stdout)) return line.match(/http\S+/)[0];
  assert.fail("The example did not start");
}

test("two browsers add and remove items during a cut, and every change counts", { timeout: 120_000 }, async (t) => {
  accessSync(executablePath);
  const url = await start(t);
  const foreign = await new Promise((done) => get(`${url}/west/v1/`, { headers: { host: "other.example" } }, done));
  assert.equal(foreign.resume().statusCode, 403);
  const browser = await chromium.launch({ executablePath });
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(url);

  const [west, east] = ["[data-site=west]", "[data-site=east]"];
  const press = (pane, name) => page.locator(pane).getByRole("button", { name, exact: true }).click();
  const add = async (pane, item) => {
    await page.locator(pane).getByRole("textbox").fill(item);
    await press(pane, "Add");
    await page.locator(pane).getByText(item).waitFor();
  };
  /** Waits until the elements that `selector` finds have exactly these texts. */
  const has = (selector, ...texts) =>
    page.waitForFunction(
      ([selector, texts]) => [...document.querySelectorAll(selector)].map((item) => item.textContent).join() === texts,
      [selector, texts.join()],
    );
  const shows = (list, ...items) => has(`${list} span`, ...items);

  for (const item of ["Bread", "Milk", "Tea"]) await add(west, item);
  await press(west, "One more Tea");
  await shows(east, "1 × Bread", "1 × Milk", "2 × Tea");
  await press("#network", "Cut the network");
  await page.getByText("The network is cut").waitFor();

  await add(west, "Eggs");
  await press(west, "Remove Bread");
  await press(west, "One more Milk");
  await press(west, "One more Tea");
  await shows(west, "1 × Eggs", "2 × Milk", "3 × Tea");
  await press(east, "One more Milk");
  await shows(east, "1 × Bread", "2 × Milk", "2 × Tea");
  await press(east, "Remove Tea");
  await shows(east, "1 × Bread", "2 × Milk");

  // The removal of the tea takes the two that it saw, and leaves the one that was added meanwhile.
  await press("#network", "Connect again");
  for (const list of [west, east, "#merged"]) await shows(list, "1 × Eggs", "3 × Milk", "1 × Tea");
  await page.locator("#conflict").waitFor();
  await has("#last small", "is back", "lost", "should be 3", "lost");

  await add(east, "<b>Jam</b>");
  await shows(west, "1 × <b>Jam</b>", "1 × Eggs", "3 × Milk", "1 × Tea");
  await page.locator("#conflict").waitFor({ state: "hidden" });
  await press("footer", "Empty the cart");
  await shows(east);
  await has("#error", "");
});

test("eight parallel clients add items and remove them again, and none comes back", { timeout: 120_000 }, async (t) => {
  const url = await start(t);
  const clients = Array.from({ length: 8 }, (_, i) => new Client(`${url}/${i % 2 ? "west" : "east"}`));
  const shop = async (client, i) => {
    for (let round = 0; round < 10; round++) {
      await client.changeFields("cart", { add: { [`item ${i}/${round}`]: 1, kept: 1 } });
      await client.changeFields("cart", { remove: [`item ${i}/${round}`] });
    }
  };
  await Promise.all(clients.map(shop));
  for (const client of clients) assert.deepEqual(await client.get("cart", undefined, { quorum: 2 }), { kept: 80 });
});

test("a mirror in a browser follows what another client writes", { timeout: 120_000 }, async (t) => {
  const url = await start(t);
  const browser = await chromium.launch({ executablePath });
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(url);
  const writer = new Client(`${url}/east`);
  await writer.putMany(
    [
      ["config/a", 1],
      ["config/b", 2],
    ],
    { quorum: 2 },
  );
  const first = await page.evaluate(async () => {
    const client = new (await import("/quorate/index.js")).Client(`${location.origin}/west`);
    window.mirror = await client.mirror("config/");
    const { etag } = await client.read("config/a");
    return [
      window.mirror.size,
      await client.getMany(["config/b"]),
      await client.wait("config/a", { etag, timeout: 1 }),
    ];
  });
  assert.deepEqual(first, [2, [2], undefined]);
  await writer.put("config/a", "new");
  await writer.delete("config/b");
  await page.waitForFunction(() => window.mirror.get("config/a") === "new" && !window.mirror.has("config/b"));
  await page.evaluate(() => window.mirror.close());
});
