// The event list: one sentence for each event of the node that serves this page.

import { stream } from "./api.js";
import { byId, counted, make, say, visible } from "./dom.js";

const KEPT = 200;

const SENTENCES = {
  "started": (e) => ["busy", `${e.node} started`],
  "state-changed": (e) => [e.state === "READY" ? "good" : "busy", `${e.node} is ${e.state}`],
  "ring-changed": (e) => ["busy", e.moving > 0
    ? `The ring is at epoch ${e.epoch}: ${e.moving === 1 ? "1 partition is" : `${e.moving} partitions are`} moving`
    : `The ring is at epoch ${e.epoch}, with no partitions moving`],
  "member-joined": (e) => ["good", `${e.member} joined the cluster`],
  "member-left": (e) => ["busy", `${e.member} left the cluster`],
  "member-ready": (e) => ["good", `${e.member} has all of its partitions`],
  "peer-down": (e) => ["bad", `${e.member} does not answer ${e.node}`],
  "peer-slow": (e) => ["busy", `${e.member} is slow, so it is asked last`],
  "peer-up": (e) => ["good", `${e.member} answers ${e.node} again`],
  "site-down": (e) => ["bad", `${e.node} is cut off from the site ${e.site}: ${visible(e.problem)}`],
  "site-up": (e) => ["good", `${e.node} reaches the site ${e.site} again`],
  "hints-kept": (e) => ["busy", `${e.node} holds ${counted(e.count, "hint")} for ${e.member}`],
  "hints-delivered": (e) => ["good", `${e.node} delivered all hints to ${e.member}`],
  "read-repair": (e) => ["busy", `Read repair updated ${counted(e.count, "replica")}`],
  "anti-entropy-repair": (e) => ["busy", `Anti-entropy repaired ${counted(e.count, "key")}`],
  "damage-found": (e) => ["bad", `${counted(e.count, "record")} on ${e.node} had a wrong checksum`],
  "damage-mended": (e) => ["good", `${counted(e.count, "damaged record")} restored from other owners`],
  "quorum-not-met": (e) => ["bad", `${counted(e.count, "operation")} missed the quorum`],
  "overloaded": (e) => ["bad", `${counted(e.count, "operation")} refused: too many in flight`],
  "flush": (e) => ["bad", visible([
    e.command, e.prefix ?? (e.prefix_hash && `(hash ${e.prefix_hash})`), e.keys && `for ${e.keys} ${e.keys === 1 ? "key" : "keys"}`,
    `from ${e.address}${e.token ? ", with the token " + e.token : ""}`,
  ].filter(Boolean).join(" "))],
  "draining": (e) => ["busy", `${e.node} is shutting down`],
};

export class Events {
  constructor() {
    this.list = byId("events");
    this.last = 0;
  }

  // Follows the event stream, and reconnects with exponential backoff.
  async follow(refused) {
    let pause = 500;
    for (;;) {
      try {
        await stream("/events?after=" + this.last, (event) => {
          pause = 500;
          this.add(event);
        }, { opened: () => say(byId("events-failure"), "") });
      } catch (error) {
        if (error.status === 401) return refused();
        say(byId("events-failure"), "New events cannot be received: " + error.message);
      }
      await new Promise((go) => setTimeout(go, pause));
      pause = Math.min(pause * 2, 8000);
    }
  }

  add(event) {
    // The number may fall: a restarted node counts from the beginning.
    this.last = event.seq;
    const sentence = SENTENCES[event.action];
    const [tone, text] = sentence ? sentence(event) : ["busy", event.action];
    const time = new Date(event.at);
    const item = make("li", { class: tone },
      make("time", { datetime: event.at, title: event.at }, time.toLocaleTimeString([], { hour12: false })),
      make("span", {}, text));
    this.list.prepend(item);
    while (this.list.children.length > KEPT) this.list.lastChild.remove();
  }
}
