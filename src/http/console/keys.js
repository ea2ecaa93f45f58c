// The key browser. It groups keys at slashes, like folders, and follows their changes.

import { escaped, get } from "./api.js";
import { copies } from "./copies.js";
import { button, byId, bytes, make, replace, say, visible } from "./dom.js";
import { Live } from "./live.js";

const AT_ONCE = 100;

const shown = (name) => visible(typeof name === "string" ? name : name.encoded);

export class Keys {
  // `typed` returns the percent-encoded text of the key field.
  constructor(open, typed) {
    this.open = open;
    this.place = byId("keys");
    byId("browse").addEventListener("click", () => {
      const prefix = typed().replace(/%2f/g, "%2F");
      if (prefix === this.listing?.prefix) this.close();
      else this.enter(prefix);
    });
  }

  async enter(prefix) {
    this.close();
    this.listing = { prefix, pages: 1, rows: new Map() };
    this.list = make("ul", { class: "names" });
    this.note = make("p", { class: "note", role: "status" });
    this.more = button("More", () => {
      this.listing.pages += 1;
      this.refresh();
    });
    replace(this.place, this.way(prefix), this.list, this.note, copies(prefix, () => this.refresh()));
    const listed = this.refresh();
    this.live = new Live(prefix, () => this.refresh());
    await listed;
    this.place.querySelector(".names button, nav button")?.focus();
  }

  close() {
    this.live?.stop();
    this.listing = null;
    replace(this.place);
  }

  // Lists the open prefix again. Loads run one after the other, so an older list never replaces a newer one.
  refresh() {
    const listing = this.listing;
    if (listing) listing.loaded = Promise.resolve(listing.loaded).then(() => this.load(listing));
    return listing?.loaded;
  }

  // The breadcrumbs of a prefix.
  way(prefix) {
    const parts = prefix.split("%2F");
    const begun = parts.pop();
    const steps = parts.map((part, at) => {
      const to = parts.slice(0, at + 1).join("%2F") + "%2F";
      return this.step(visible(name(part)) + "/", () => this.enter(to));
    });
    return make("nav", { "aria-label": "Prefix" }, this.step("All keys", () => this.enter("")), steps,
      begun === "" ? null : this.step(visible(name(begun)) + "…", () => this.enter(prefix)));
  }

  step(text, onclick) {
    return make("button", { type: "button", class: "plain-button", onclick }, make("bdi", {}, text));
  }

  async load(listing) {
    const pages = [];
    try {
      for (let behind = ""; behind !== null && pages.length < listing.pages;) {
        pages.push(await get(`/v1/?delimiter=%2F&limit=${AT_ONCE}&prefix=${listing.prefix}${behind}`));
        behind = pages.at(-1).next === undefined ? null : "&after=" + escaped(pages.at(-1).next);
      }
    } catch (error) {
      if (listing === this.listing) say(this.note, "The keys cannot be listed: " + error.message);
      return;
    }
    // The user may have opened another prefix in the meantime.
    if (listing !== this.listing) return;
    this.show(listing, pages.flatMap((page) => [...page.prefixes.map((key) => ({ key, isFolder: true })), ...page.keys]));
    if (pages.at(-1).next === undefined) say(this.note, listing.rows.size === 0 ? "No keys." : "");
    else if (!this.more.isConnected) replace(this.note, this.more);
  }

  // Rows that stay keep their elements, so that a change takes away neither the focus nor a click.
  show(listing, entries) {
    const before = listing.rows;
    listing.rows = new Map();
    for (const one of entries) {
      const row = before.get(escaped(one.key)) ?? this.row(listing.prefix, one);
      if (!one.isFolder) describe(row.lastChild, one);
      listing.rows.set(escaped(one.key), row);
    }
    for (const [key, row] of before) if (!listing.rows.has(key)) row.remove();
    let next = this.list.firstChild;
    for (const row of listing.rows.values()) {
      if (row === next) next = row.nextSibling;
      else this.list.insertBefore(row, next);
    }
  }

  row(prefix, { key, isFolder }) {
    const folder = visible(name(prefix.match(/^(.*%2F)?/)[0]));
    const rest = shown(key).startsWith(folder) ? shown(key).slice(folder.length) : shown(key);
    if (isFolder) return make("li", {}, this.step(rest, () => this.enter(escaped(key))));
    return make("li", {}, this.step(rest || shown(key), () => this.open(key)), make("span"));
  }
}

function describe(label, one) {
  label.className = one.siblings > 1 ? "busy-text" : "quiet";
  say(label, one.siblings > 1 ? `${one.siblings} values in conflict` : (one.type ? one.type + " · " : "") + bytes(one.bytes));
}

// Decodes a percent-encoded name. One that is not UTF-8 stays encoded.
function name(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
