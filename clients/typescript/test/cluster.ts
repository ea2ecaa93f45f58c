import { execFile, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export interface Cluster {
  /** The directory of data; `secure/` has tokens and certificates. */
  dir: string;
  endpoints: string[];
  /** The process of each node. */
  pids: number[];
  stop(): Promise<void>;
}

/** Starts three nodes on free ports, with the program that the environment variable QUORATE names. */
export async function startCluster(flags: string[] = []): Promise<Cluster> {
  const program = process.env.QUORATE;
  if (!program) throw new Error("Set QUORATE to the path of the program, such as QUORATE=$PWD/target/release/quorate");
  const dir = mkdtempSync(join(tmpdir(), "quorate-client-"));
  const { base, lock } = await reservePorts();
  const args = ["dev", "--dir", dir, "--base-port", String(base), ...flags];
  const dev = spawn(program, args, { stdio: ["ignore", "pipe", "pipe"] });
  let errors = "";
  dev.stderr.on("data", (text) => (errors += text));
  const ended = new Promise<void>((resolve, reject) => dev.on("exit", () => resolve()).on("error", reject));
  const stop = async () => {
    dev.kill("SIGINT");
    await ended;
    lock.close();
    rmSync(dir, { recursive: true, force: true });
  };

  const scheme = flags.includes("--secure") ? "https" : "http";
  const nodes: RegExpMatchArray[] = [];
  await new Promise<void>((resolve, reject) => {
    createInterface(dev.stdout).on("line", (line) => {
      nodes.push(...line.matchAll(/^[a-z]+\d+ +(\d+) +(\S+)/g));
      if (line.endsWith("Try:")) resolve();
    });
    ended.then(() => reject(new Error(`${program} dev has ended: ${errors}`)), reject);
  });
  return {
    dir,
    endpoints: nodes.map((node) => `${scheme}://${node[2]}`),
    pids: nodes.map((node) => Number(node[1])),
    stop,
  };
}

/** Runs a command of an operator, such as `strong set`, on the cluster with these client addresses. */
export async function admin([endpoint]: string[], ...words: string[]): Promise<void> {
  const { hostname, port } = new URL(endpoint!);
  await promisify(execFile)(process.env.QUORATE!, [...words, "--admin", `${hostname}:${Number(port) + 1}`]);
}

/**
 * Finds free ports for three nodes, which take up to six ports each, ten apart. Until `lock` is closed, no other
 * cluster of the clients' tests takes them.
 */
async function reservePorts(): Promise<{ base: number; lock: Server }> {
  for (;;) {
    const base = 30_000 + 30 * Math.floor(Math.random() * 90);
    const lock = createServer().unref();
    const isLocked = await new Promise((resolve) =>
      lock.on("error", () => resolve(false)).listen(base + 3, "127.0.0.1", () => resolve(true)),
    );
    if (!isLocked) continue;
    const ports = [0, 10, 20].flatMap((node) => [0, 1, 2, 4, 5].map((listener) => base + node + listener));
    if (!(await Promise.all(ports.map(isTaken))).includes(true)) return { base, lock };
    lock.close();
  }
}

function isTaken(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1", () => resolve(true)).on("error", () => resolve(false));
    socket.on("connect", () => socket.destroy());
  });
}
