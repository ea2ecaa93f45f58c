// The key explorer: a key's owners, what each replica holds, and its values side by side. It follows their changes.

import { button, byId, bytes, clipped, decoded, make, micros, replace, say, sayFailure, typeName, visible } from "./dom.js";
import { creation, edit, lifetime } from "./editors.js";
import { COLLECTIONS, entries } from "./entries.js";
import { Live, sleep } from "./live.js";
import { explore, OpenKey } from "./record.js";
import { search } from "./redis.js";
import { swatch } from "./ring.js";
import { changeable } from "./types.js";
import { element } from "./values.js";

// The interval of the check whether a click or a write has ended.
const BUSY_MS = 50;
// The most characters of a value in the table of replicas.
const PREVIEW = 80;

const state = ({ failure, read }) => JSON.stringify([failure, read.siblings]);

function preview({ tombstone, type, text, bytes: size }) {
  if (tombstone) return "deleted";
  if (text.length > PREVIEW) return `${typeName(type) ?? clipped(text, PREVIEW)} · ${bytes(size)}`;
  return (type ? typeName(type) + " " : "") + visible(text);
}

// Where a key is stored.
function place({ shard, partition, hash, epoch }) {
  if (!shard) return `Partition ${partition}, hash ${hash}, epoch ${epoch}. `;
  return `On the shard, whose voters are ${shard.voters.join(", ")}; ${shard.leader ?? "no node"} leads. `;
}

// When a value was written, in the form that the commands accept. A counter, set or map has the time of its newest entry.
function written({ written: time, type }) {
  if (!time) return null;
  return make("span", { class: "quiet written" }, type ? "last written " : "written ", make("time", { datetime: time }, time));
}

// Whether a replica's copy has the values that the read returned. A copy includes only the beginning of each value.
function holdsResult(replica, { failure, read }) {
  const held = replica.siblings.filter((one) => !one.tombstone);
  const isHeld = (value) => held.some((one) =>
    one.dot === value.dot && one.bytes === value.bytes && one.expires === value.expires && value.text.startsWith(one.text));
  return !failure && held.length === read.siblings.length && read.siblings.every(isHeld);
}

export class Explorer {
  // `changed` is called after each write, and `browse` for a pattern.
  constructor(colour, changed, browse) {
    this.colour = colour;
    this.changed = changed;
    this.found = byId("found");
    byId("look").addEventListener("submit", (event) => {
      event.preventDefault();
      if (this.segment()?.includes("*")) browse();
      else this.search();
    });
    const named = new URLSearchParams(location.hash.slice(1)).get("key");
    if (named !== null) byId("key").value = named;
  }

  // Opens a key from a list: a string, or an object if the key is not UTF-8.
  open(key) {
    const isText = typeof key === "string";
    byId("key").value = isText ? key : key.encoded;
    byId("encoded").checked = !isText;
    return this.look();
  }

  // Opens the typed key, or the key of a Redis client that has this name.
  search() {
    const [typed, name] = [this.segment(), byId("key").value];
    return search(typed, true, (key, firstMatch) => this.look(key, key === typed ? name : decoded(key), firstMatch));
  }

  // The typed key as one path segment; null if it is empty or invalid.
  segment() {
    const typed = byId("key").value;
    if (typed === "") return null;
    try {
      if (!byId("encoded").checked) return encodeURIComponent(typed);
    } catch {
      return null;
    }
    // Existing escapes are kept, and everything else is escaped.
    return typed.replace(/%[0-9a-fA-F]{2}|[^%]|%/gsu, (c) =>
      c.length === 3 && c[0] === "%" ? c.toUpperCase() : encodeURIComponent(c));
  }

  // See `search` in redis.js for `firstMatch`.
  async look(key = this.segment(), name = byId("key").value, firstMatch = null) {
    this.live?.stop();
    if (key !== this.wanted) say(this.note(), "Reading …");
    this.wanted = key;
    this.found.setAttribute("aria-live", "polite");
    if (key === null) return say(this.note(), "Type a key first.");
    try {
      const found = await explore(key).catch((error) => ({ error }));
      // A token may cover only the keys of a Redis database.
      const isMissing = found.error ? found.error.status === 403 : !found.failure && found.read.siblings.length === 0;
      const match = isMissing && await firstMatch;
      // The user may have opened another key in the meantime.
      if (key !== this.wanted) return;
      if (match) return this.look(match, decoded(match));
      if (found.error) throw found.error;
      this.show(key, name, found);
      this.live?.stop();
      this.live = new Live(key, () => this.update(key, name), true);
    } catch (error) {
      if (key === this.wanted) sayFailure(this.note(), "The key could not be read: " + error.message);
    }
  }

  // Shows what other clients have written. An edit keeps its form, and with it the clock of the values that it began with.
  async update(key, name) {
    const { signal } = this.live.stopped;
    const found = await explore(key).catch((error) => ({ failure: error.message }));
    while (!signal.aborted && (this.record.isBusy || this.found.matches(":active"))) await sleep(BUSY_MS);
    if (signal.aborted) return;
    if (found.read && state(found) === this.state) return say(this.outdated, "");
    if (found.failure) return sayFailure(this.outdated, "This may be out of date. The key could not be read again: " + found.failure);
    if (this.inputs() !== this.untouched || this.found.querySelector(".merge[open], #refused:not(:empty)")) {
      if (byId("reload")) return;
      return replace(this.outdated, "This key has changed. ",
        button("Drop the edit and reload", () => this.refresh(key, name), { id: "reload" }));
    }
    // A screen reader would read the whole key aloud at each change.
    this.found.setAttribute("aria-live", "off");
    const focused = this.found.contains(document.activeElement) ? document.activeElement.id : null;
    this.show(key, name, found);
    if (focused !== null) this.focus(focused, { preventScroll: true });
  }

  // The contents of all fields that edit the key, as text.
  inputs() {
    const fields = this.found.querySelectorAll("input:not(.paging *), select, textarea");
    return JSON.stringify([...fields].map((one) => [one.value, one.checked]));
  }

  focus(id, options) {
    (byId(id) ?? this.found.querySelector("h3"))?.focus(options);
  }

  // Shows a key again after a write, and keeps the focus where it was.
  async refresh(key, name) {
    this.changed();
    if (key !== this.wanted) return;
    const focused = document.activeElement.id;
    await this.look(key, name);
    if (document.activeElement === document.body) this.focus(focused);
  }

  // Puts an empty note in place of the key.
  note() {
    replace(this.found, make("p", { class: "note" }));
    return this.found.firstChild;
  }

  show(key, name, found) {
    const { siblings, took_us: took, acks } = found.read;
    const record = new OpenKey(key, name, found.read, () => this.refresh(key, name), this.record);
    const outdated = make("p", { id: "outdated", class: "note busy-text", role: "status" });
    const parts = [
      make("h3", { tabindex: "-1" }, make("bdi", { class: "key" }, visible(name)), " ",
        make("span", { class: found.failure ? "bad-text" : "quiet" }, this.verdict(found))),
      make("p", { class: "note" },
        place(found),
        `Read in ${micros(took)}${acks ? ", " + acks : ""}.`),
    ];
    if (siblings.length > 0) {
      parts.push(
        make("div", { class: "siblings" }, siblings.map((one, i) => this.sibling(record, one, i))),
        make("div", {}, record.alert, siblings.length > 1 || !siblings[0].type ? edit(record) : null, lifetime(record)));
    } else if (!found.failure) {
      parts.push(make("div", {}, creation(record), record.alert));
    }
    replace(this.found, parts, outdated, found.shard ? [] : this.replicas(found));
    Object.assign(this, { record, outdated, state: state(found), untouched: this.inputs() });
  }

  verdict(found) {
    const siblings = found.read.siblings.length;
    if (found.failure) return "could not be read: " + found.failure;
    if (siblings === 0) return "no value";
    if (siblings === 1) return typeName(found.read.siblings[0].type) ?? "one value";
    const types = new Set(found.read.siblings.map((one) => typeName(one.type) ?? "plain value"));
    return `${siblings} values in conflict` + (types.size > 1 ? ": " + [...types].join(", ") : "");
  }

  content(record, one, number) {
    if (one.type && !one.cut && record.values.length === 1) return changeable(record, one);
    if (one.type in COLLECTIONS && !one.cut) return make("div", { class: "typed" }, entries(record, one));
    return element(one, record.pager(number));
  }

  sibling(record, one, number) {
    const keep = record.values.length > 1 && !one.cut
      ? button("Keep this value", record.handler(() => record.keep(one)), { class: "keep" })
      : null;
    return make("article", { class: "sibling", "aria-label": `Value ${number + 1}` },
      this.content(record, one, number),
      make("footer", {},
        one.type ? make("span", { class: "tag" }, typeName(one.type)) : null,
        make("span", { class: "quiet", title: "ID of the write: incarnation, epoch, sequence number" }, `${bytes(one.bytes)} · ${one.dot}`),
        written(one),
        one.expires ? make("span", { class: "quiet" }, "until " + one.expires) : null,
        one.cut ? make("span", { class: "busy-text" }, "truncated") : null,
        keep));
  }

  replicas(found) {
    const owners = found.replicas.filter((replica) => replica.why === null && replica.role !== "fallback");
    const allAgree = new Set(owners.map((replica) => JSON.stringify(replica.siblings))).size <= 1;
    const rows = found.replicas.map((replica) => {
      const differs = !allAgree && owners.includes(replica) && !holdsResult(replica, found);
      const [kind, tone, mark] = replica.why !== null ? ["silent", "bad-text", "copy unknown"] : differs ? ["differs", "busy-text", "differs"] : [];
      return make("tr", { class: kind },
        make("th", { scope: "row" }, swatch(this.colour(replica.node)), replica.node),
        make("td", {}, { owner: "owner", incoming: "future owner", fallback: "holds a hint" }[replica.role]),
        make("td", {}, this.held(replica, differs)),
        make("td", { class: tone }, mark));
    });
    return make("table", { class: "replicas" },
      make("caption", {}, "What each replica holds"),
      make("thead", { class: "hidden" }, make("tr", {}, ["Node", "Role", "Holds", ""].map((t) => make("th", { scope: "col" }, t)))),
      make("tbody", {}, rows));
  }

  // A copy that differs also shows when each of its values was written.
  held(replica, differs) {
    if (replica.why !== null) return make("span", { class: "bad-text" }, replica.why);
    if (replica.siblings.length === 0) return make("span", { class: "quiet" }, "nothing");
    return replica.siblings.flatMap((one) => [
      make("code", { class: "value", title: one.written ? `${one.dot}, written ${one.written}` : one.dot }, preview(one)),
      differs ? written(one) : null,
    ]);
  }
}
