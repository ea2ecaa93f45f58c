// The panel of the hottest keys, the slowest requests and the busiest queues of all members.

import { escaped, get } from "./api.js";
import { ago, button, byId, count, keyText, make, micros, replace, say, sayFailure } from "./dom.js";

const EVERY_MS = 2000;

const HIDDEN = "A key is shown as its hash unless the token may read it.";

const figure = (text) => make("td", { class: "num" }, text);

// A table cell with each wait that took at least a tenth of the request's time, followed by the slowest node.
function waited({ waits, took_us: took }) {
  if (!waits) return make("td", { class: "waits" });
  const long = ["admission", "deciding_owner", "replicas"].filter((part) => 10 * waits[part + "_us"] >= took);
  const parts = long.map((part) => `${part.replace("_", " ")} ${micros(waits[part + "_us"])}`);
  if (waits.slowest_node) parts.push("slowest " + waits.slowest_node);
  return make("td", { class: "quiet waits" }, parts.join(", "));
}

export class Top {
  // `open` shows a key in the explorer.
  constructor(open) {
    this.open = open;
    this.panel = byId("top");
    this.next = 0;
  }

  // Runs apart from the main poll, and less often.
  async look() {
    if (performance.now() < this.next) return;
    this.next = Infinity;
    try {
      const top = await get("/top");
      // A row that is replaced during a click would lose it.
      if (!this.panel.matches(":active")) this.show(top);
    } catch (error) {
      sayFailure(byId("top-note"), "These lists could not be updated: " + error.message);
    }
    this.next = performance.now() + EVERY_MS;
  }

  show({ keys, slowest, silent, queues = [] }) {
    const focused = this.panel.contains(document.activeElement) ? document.activeElement.dataset.place : null;
    this.fill("hottest", keys, (one) => [figure(count(one.reads)), figure(count(one.writes))]);
    this.fill("slowest", slowest, (one) => [
      make("td", { title: "Request ID " + one.trace }, `${one.protocol} ${one.operation}`,
        one.outcome === "done" ? null : make("span", { class: "busy-text" }, " " + one.outcome.replaceAll("_", " "))),
      make("td", {}, one.node), figure(ago(one.age_ms / 1000)), figure(micros(one.took_us)), waited(one),
    ]);
    byId("queues").parentElement.hidden = queues.length === 0;
    this.fill("queues", queues, (one) => [
      figure(one.length === null ? "–" : count(one.length)), figure(one.oldest_ms === null ? "–" : ago(one.oldest_ms / 1000)),
      figure(count(one.waiting)), figure(count(one.commands)),
    ]);
    if (focused) [...this.panel.querySelectorAll("button")].find((one) => one.dataset.place === focused)?.focus({ preventScroll: true });
    const notes = [
      silent.length > 0 ? `These lists do not include ${silent.join(", ")}.` : "",
      [...keys, ...slowest, ...queues].some((one) => one.key === null) ? HIDDEN : "",
    ];
    say(byId("top-note"), notes.join(" ").trim());
  }

  fill(id, entries, cells) {
    const rows = entries.map((one) => make("tr", {}, make("th", { scope: "row" }, this.key(id, one)), cells(one)));
    replace(byId(id), rows.length > 0 ? rows : make("tr", {}, make("td", { class: "quiet" }, "none")));
  }

  key(id, { key, hash, operation }) {
    if (key === null) return make("code", { class: "quiet", title: "The hash of the key" }, hash);
    // A list has a prefix in place of a key.
    if (operation === "list") return make("code", {}, make("bdi", {}, keyText(key)), "…");
    return button(make("bdi", {}, keyText(key)), () => this.open(key), { class: "plain-button", "data-place": id + escaped(key) });
  }
}
