import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

/**
 * Starts two nodes with a copy of every record each. They reach each other through relays only, so closing the relays
 * cuts the network between them, as a broken cable between two data centres would.
 */
export async function startCluster(program) {
  const dir = mkdtempSync(join(tmpdir(), "quorate-example-"));
  const [west, east] = await listeners();
  const relays = [relay(west.peer), relay(east.peer)];
  const [toWest, toEast] = await Promise.all(relays.map(({ address }) => address));
  const seeds = `${toWest},${toEast}`;

  const start = (name, { client, admin, peer }, relay) => {
    const flags = { name, client, admin, peer, "advertise-peer": relay, seeds, "data-dir": join(dir, name) };
    const copies = { replicas: 2, "read-quorum": 1, "write-quorum": 1 };
    const args = Object.entries({ ...flags, ...copies }).flatMap(([flag, value]) => [`--${flag}`, String(value)]);
    const node = spawn(program, ["server", "--exit-with-stdin", ...args], { stdio: ["pipe", "ignore", "inherit"] });
    node.on("error", (error) => {
      console.error(`${error.message}. Set QUORATE to the path of the program.`);
      process.exit(1);
    });
    return node;
  };
  const nodes = [start("west", west, toWest), start("east", east, toEast)];
  process.on("exit", () => rmSync(dir, { recursive: true, force: true }));
  await Promise.all([west, east].map(({ client }) => takesChanges(client)));
  return {
    west: `http://${west.client}`,
    east: `http://${east.client}`,
    /** Cuts the network between the nodes, or joins it again. */
    cut: (isCut) => relays.forEach((relay) => relay.cut(isCut)),
    stop: () => nodes.forEach((node) => node.kill()),
  };
}

/** Waits until a node has joined the other one, and answers the renewal of an absent key with 404. */
async function takesChanges(address) {
  const renewal = { method: "PATCH", headers: { "content-type": "application/json" }, body: "{}" };
  let answer;
  for (const until = Date.now() + 60_000; Date.now() < until; await setTimeout(100)) {
    answer = await fetch(`http://${address}/v1/absent?ttl=1&quorum=2`, renewal).catch(() => {});
    if (answer?.status === 404) return;
  }
  const reason = (await answer?.text()) ?? "no answer";
  throw new Error(`The node takes no changes: ${reason}`);
}

/** Three free addresses for each of two nodes. They lie below the ports that the system gives to other programs. */
async function listeners() {
  const servers = [];
  while (servers.length < 6) {
    const server = createServer().listen(randomInt(20_000, 29_000), "127.0.0.1");
    try {
      await once(server, "listening");
      servers.push(server);
    } catch (error) {
      if (error.code !== "EADDRINUSE") throw error;
    }
  }
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return [addresses.slice(0, 3), addresses.slice(3)].map(([client, admin, peer]) => ({ client, admin, peer }));
}

/** Passes connections on to an address, until it is cut. */
function relay(target) {
  const open = new Set();
  let isCut = false;
  const server = createServer((incoming) => {
    if (isCut) return incoming.destroy();
    const outgoing = connect(Number(target.split(":")[1]), "127.0.0.1");
    for (const [from, to] of [
      [incoming, outgoing],
      [outgoing, incoming],
    ]) {
      open.add(from);
      from
        .on("error", () => {})
        .on("close", () => (open.delete(from), to.destroy()))
        .pipe(to);
    }
  });
  const address = new Promise((resolve) =>
    server.listen(0, "127.0.0.1", () => resolve(`127.0.0.1:${server.address().port}`)),
  );
  const cut = (now) => {
    isCut = now;
    if (isCut) for (const socket of open) socket.destroy();
  };
  return { address, cut };
}
