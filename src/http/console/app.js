// The console's entry point. It polls its node once a second, and shows the whole cluster.

import { get, token } from "./api.js";
import { Changes } from "./changes.js";
import { byId, bytes, count, make, micros, rate, replace, say } from "./dom.js";
import { Events } from "./events.js";
import { Explorer } from "./explorer.js";
import { History, OPERATIONS } from "./figures.js";
import { Graphs } from "./graphs.js";
import { Keys } from "./keys.js";
import { Members } from "./members.js";
import { Ring } from "./ring.js";
import { Sites } from "./sites.js";
import { showStrong } from "./strong.js";
import { Top } from "./top.js";
import { showFindings } from "./verdict.js";

const EVERY_MS = 1000;
const COLOURS = 12;

const history = new History();
const graphs = new Graphs();
const ring = new Ring();
const members = new Members(ring);
const numbers = new Map();
const colour = (name) => {
  if (!numbers.has(name)) numbers.set(name, numbers.size % COLOURS);
  return numbers.get(name);
};
const explorer = new Explorer(colour, () => keys.refresh(), () => keys.browse());
const keys = new Keys((key) => explorer.open(key), () => explorer.segment() ?? "");
const top = new Top(async (key) => {
  await explorer.open(key);
  explorer.focus();
});
const events = new Events();
const changes = new Changes(colour);
const sites = new Sites();

let shown = { ring: "", table: null, shares: new Map() };
let answered = 0;
let following = false;
let opening = true;
let isPostponed = false;

async function look() {
  const cluster = await get("/figures");
  answered = Date.now();
  // Colours are assigned in name order, so that all consoles agree on them.
  for (const name of cluster.members.map((member) => member.name).sort(byNumber)) colour(name);
  const zones = new Map(cluster.members.map((member) => [member.name, member.zone]));
  const hash = cluster.ring ? JSON.stringify([cluster.ring.epoch, cluster.ring.hash, [...zones]]) : "";
  if (hash !== shown.ring && cluster.ring) {
    const table = await get("/ring");
    shown = { ring: hash, table, shares: shares(table) };
    ring.show(table, colour, zones);
  }
  history.add(cluster);
  graphs.add(history);
  if (cluster.ring) graphs.load();
  show(cluster);
}

const byNumber = (a, b) => a.localeCompare(b, "en", { numeric: true });

function shares(table) {
  const held = new Map();
  for (const owners of table.partitions) {
    for (const owner of owners) held.set(owner, (held.get(owner) ?? 0) + 1);
  }
  return held;
}

function show(cluster) {
  byId("door").hidden = true;
  byId("main").hidden = false;
  const { verdict } = cluster;
  live(verdict.well ? "good" : "bad", verdict.headline);
  document.title = verdict.well ? `Quorate – ${cluster.node}` : `${verdict.headline} – Quorate`;
  facts(cluster);
  // A finding that appears or ends moves the page below it, and could move a button from under a click.
  // This update therefore waits for the next poll if a mouse button is down.
  isPostponed = !isPostponed && byId("main").matches(":active");
  if (!isPostponed) {
    showFindings(verdict);
    strip(cluster);
    members.show(cluster, history, colour, shown.shares);
    showStrong(cluster);
  }
  ring.state(verdict, cluster.ring);
  changes.look(cluster.ring);
  sites.look(cluster.site);
  if (cluster.ring) top.look();
  byId("banner").hidden = cluster.members.length > 0;
  if (cluster.members.length === 0) {
    say(byId("banner"), `${cluster.node} has not joined a cluster yet. ${cluster.waiting_for ?? ""}`);
  }
}

function facts(cluster) {
  const rows = [
    ["seen from", cluster.node],
    ["cluster", cluster.cluster ?? "none yet"],
    ["epoch", cluster.ring ? String(cluster.ring.epoch) : "–"],
    ["N", String(cluster.replicas ?? "–")],
    ["version", cluster.version],
  ];
  replace(byId("facts"), rows.map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, value))));
}

function strip(cluster) {
  const tiles = OPERATIONS.map((operation) => {
    const { rate: speed, failed, steps } = history.cluster(operation);
    const [median, late] = [0.5, 0.99].map((part) => history.percentile(steps, part));
    return make("div", { class: "tile" },
      make("h2", {}, operation),
      make("p", { class: "figure" }, rate(speed), make("span", { class: "unit" }, "/s")),
      make("p", { class: "under" }, median === null ? "no recent requests" : `p50 ${micros(median)} · p99 ${micros(late)}`),
      failed > 0 ? make("p", { class: "under bad-text" }, `${rate(failed)}/s failing`) : null,
      graphs.of(operation));
  });
  const figures = cluster.members.map((m) => m.figures).filter(Boolean);
  const kept = figures.flatMap((f) => Object.values(f.hints)).reduce((sum, h) => sum + h.count, 0);
  const repairs = history.sum((f) => f.read_repairs + f.keys_repaired);
  const moved = history.sum((f) => f.background.transfers ?? 0);
  const totals = [
    ["Hints held", count(kept)],
    ["Repairs", rate(repairs) + "/s"],
    ["Reads in conflict, 1 min", share(history.conflicted())],
  ];
  if ((cluster.ring?.moving ?? 0) > 0) totals.push(["Transfers", bytes(moved) + "/s"]);
  const missing = cluster.members.filter((member) => !member.figures).map((member) => member.name);
  if (missing.length > 0) totals.push(["Not counted", missing.join(", ")]);
  tiles.push(make("dl", { class: "tile totals" }, totals.map(([name, value]) =>
    make("div", {}, make("dt", {}, name), make("dd", {}, value)))));
  if (graphs.failure) tiles.push(make("p", { class: "note bad-text" }, graphs.failure));
  replace(byId("strip"), tiles);
}

function share(part) {
  if (part === null) return "–";
  return part > 0 && part < 0.0005 ? "< 0.1 %" : (part * 100).toFixed(1) + " %";
}

function live(tone, text) {
  byId("live").className = "live " + tone;
  say(byId("live-text"), text);
}

function ask() {
  const door = byId("door");
  if (!door.hidden) return;
  say(byId("token-refused"), token.get() ? "The token was not accepted." : "");
  token.forget();
  byId("main").hidden = true;
  door.hidden = false;
  live("busy", "token required");
  byId("token").focus();
}

function fail(error) {
  if (error.status === 401) return ask();
  const since = answered ? Math.round((Date.now() - answered) / 1000) : 0;
  live("bad", "no answer");
  const banner = byId("banner");
  banner.hidden = false;
  say(banner, error.status
    ? `The node refused the request: ${error.message}`
    : `The node that serves this page does not answer${answered ? `. The data shown is ${since} s old` : ""}.`);
  document.body.classList.add("stale");
  return undefined;
}

async function turn() {
  try {
    await look();
    document.body.classList.remove("stale");
    if (opening) {
      opening = false;
      if (byId("key").value !== "") explorer.search();
    }
    if (!following) {
      following = true;
      events.follow(() => {
        following = false;
      });
    }
  } catch (error) {
    fail(error);
  }
  const wait = document.hidden ? EVERY_MS * 5 : EVERY_MS;
  if (byId("door").hidden) setTimeout(turn, wait);
}

byId("door").addEventListener("submit", (event) => {
  event.preventDefault();
  token.set(byId("token").value);
  byId("token").value = "";
  byId("door").hidden = true;
  turn();
});

turn();
