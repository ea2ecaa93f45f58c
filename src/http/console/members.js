// The table of members: what the verdict says about each, and its own statistics.

import { ago, byId, bytes, count, counted, make, micros, rate, replace, visible } from "./dom.js";
import { OPERATIONS } from "./figures.js";
import { swatch } from "./ring.js";
import { findingsOf } from "./verdict.js";

export const cell = (label, attributes, ...children) =>
  make("td", { "data-label": label, ...attributes }, make("span", { class: "cell" }, ...children));

const WRITES = ["put", "change", "create", "delete"];

export class Members {
  constructor(ring) {
    this.body = byId("members-body");
    this.ring = ring;
  }

  show(cluster, history, colour, shares) {
    const focused = document.activeElement?.dataset?.member;
    replace(this.body, cluster.members.map((member) => this.row(member, cluster, history, colour, shares)));
    if (focused) {
      const row = [...this.body.rows].find((row) => row.dataset.member === focused);
      row?.focus({ preventScroll: true });
    }
    this.ring.light(this.lit ?? null);
  }

  row(member, cluster, history, colour, shares) {
    const figures = member.figures;
    // The members and the verdict may come from different rings, for the moment in which a member joins.
    const judged = cluster.verdict.nodes.find((node) => node.name === member.name);
    const light = (owner) => () => {
      this.lit = owner;
      this.ring.light(owner);
    };
    const total = OPERATIONS.map((operation) => history.node(member.name, operation).rate);
    const known = total.filter((n) => n !== null);
    const pair = history.pair(member.name);
    const cpu = pair ? (pair.now.cpu_ms - pair.before.cpu_ms) / (pair.seconds * 10) : null;
    return make("tr", {
      class: judged?.state === "AWAY" ? "away" : null,
      tabindex: "0",
      "data-member": member.name,
      onpointerenter: light(member.name),
      onpointerleave: light(null),
      onfocus: light(member.name),
      onblur: light(null),
    },
      make("th", { scope: "row" },
        swatch(colour(member.name)),
        make("span", { class: "name" }, member.name),
        member.name === cluster.node ? make("span", { class: "tag", title: "This node serves the page" }, "here") : null,
        shardRole(figures?.shard),
        make("span", { class: "zone" }, member.zone)),
      cell("State", {}, judged ? state(judged, figures) : "–"),
      cell("Behind", { class: "wide" }, judged?.behind ?? "–"),
      cell("Latency", {}, latency(member, cluster)),
      cell("Ops/s", { class: "num" }, figures && known.length ? rate(known.reduce((a, b) => a + b, 0)) : "–"),
      cell("Get p50 · p99", { class: "num wide" }, figures ? times(history, member.name, ["get"]) : "–"),
      cell("Put p50 · p99", { class: "num wide" }, figures ? times(history, member.name, WRITES) : "–"),
      cell("Keys", { class: "num" }, figures ? count(figures.keys) : "–"),
      cell("Hints held", { class: "wide" }, hints(figures)),
      cell("Share", { class: "num" }, share(shares.get(member.name) ?? 0)),
      cell("CPU", { class: "num" }, cpu === null || !figures ? "–" : cpu.toFixed(0) + " %"),
      cell("Memory", { class: "num" }, figures ? bytes(figures.resident_bytes) : "–"),
      cell("Disk used · free", { class: "num wide disk" }, figures ? both(bytes(figures.bytes), bytes(figures.free_bytes)) : "–"),
      findings(findingsOf(cluster.verdict, member.name)));
  }
}

function shardRole(replica) {
  if (!replica || replica.role === "none") return null;
  const title = `Its replica of the shard has ${counted(replica.keys, "key")}, and lacks ${count(replica.entries_behind)} entries`;
  return make("span", { class: "tag role", title }, replica.role);
}

// Two figures in one cell. A narrow table puts the second below the first.
const both = (first, second) => [make("span", { class: "part" }, first + " ·"), " ", make("span", { class: "part" }, second)];

function state({ state: name, ready }, figures) {
  const tone = ready ? "good" : { AWAY: "bad", DOWN: "bad" }[name] ?? "busy";
  // The verdict does not count a READY member that is behind or full as ready, and the row must agree with that count.
  const shown = name === "READY" && !ready ? "NOT READY" : name;
  const todo = (figures?.gaining ?? 0) + (figures?.recovering ?? 0);
  const title = todo > 0 ? `${counted(todo, "partition")} to receive` : figures?.waiting_for ?? null;
  return make("span", { class: `pill ${tone}`, title }, todo > 0 ? `${shown} · ${todo}` : shown);
}

function findings(own) {
  if (own.length === 0) return null;
  return make("td", { class: "own" },
    make("ul", { "aria-label": "Findings" }, own.map(({ severity, cause }) => make("li", { class: severity }, visible(cause)))));
}

function latency(member, cluster) {
  if (member.name === cluster.node) return make("span", { class: "quiet" }, "this node");
  return member.reachable && member.latency_us ? micros(member.latency_us) : "–";
}

function times(history, name, operations) {
  const steps = [];
  for (const operation of operations) {
    history.node(name, operation).steps.forEach((n, i) => (steps[i] = (steps[i] ?? 0) + n));
  }
  const [median, late] = [0.5, 0.99].map((part) => history.percentile(steps, part));
  return median === null ? "–" : both(micros(median), micros(late));
}

function hints(figures) {
  const kept = Object.entries(figures?.hints ?? {}).filter(([, hints]) => hints.count > 0);
  if (kept.length === 0) return make("span", { class: "quiet" }, figures ? "none" : "–");
  return kept.map(([peer, hints]) =>
    make("span", { class: "hint", title: `${bytes(hints.bytes)}, for ${ago(hints.oldest_seconds)}` },
      `${count(hints.count)} for ${peer}`));
}

function share(partitions) {
  return make("span", { class: "share" }, String(partitions),
    make("meter", { min: 0, max: 256, value: partitions, "aria-hidden": "true" }));
}
