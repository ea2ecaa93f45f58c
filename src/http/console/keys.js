// The key browser. It groups keys at slashes, like folders.

import { escaped, get } from "./api.js";
import { copies } from "./copies.js";
import { byId, bytes, make, replace, visible } from "./dom.js";

const AT_ONCE = 100;

const shown = (name) => visible(typeof name === "string" ? name : name.encoded);

export class Keys {
  // `typed` returns the percent-encoded text of the key field.
  constructor(open, typed) {
    this.open = open;
    this.place = byId("keys");
    byId("browse").addEventListener("click", () => {
      const prefix = typed().replace(/%2f/g, "%2F");
      if (this.place.childElementCount > 0 && prefix === this.prefix) replace(this.place);
      else this.enter(prefix);
    });
  }

  async enter(prefix) {
    this.prefix = prefix;
    this.list = make("ul", { class: "names" });
    this.note = make("p", { class: "note", role: "status" });
    replace(this.place, this.way(prefix), this.list, this.note, copies(prefix, () => this.refresh()));
    await this.more(prefix, null);
    this.place.querySelector(".names button, nav button")?.focus();
  }

  // Lists the open prefix anew.
  refresh() {
    if (this.place.childElementCount === 0) return;
    const old = this.list;
    this.list = make("ul", { class: "names" });
    old.replaceWith(this.list);
    this.more(this.prefix, null);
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

  async more(prefix, after) {
    const list = this.list;
    const behind = after === null ? "" : "&after=" + escaped(after);
    let page;
    try {
      page = await get(`/v1/?delimiter=%2F&limit=${AT_ONCE}&prefix=${prefix}${behind}`);
    } catch (error) {
      return replace(this.note, "The keys cannot be listed: " + error.message);
    }
    // The user has opened another prefix in the meantime.
    if (list !== this.list) return undefined;
    const folder = visible(name(prefix.match(/^(.*%2F)?/)[0]));
    const rest = (whole) => (shown(whole).startsWith(folder) ? shown(whole).slice(folder.length) : shown(whole));
    list.append(...page.prefixes.map((one) =>
      make("li", {}, this.step(rest(one), () => this.enter(escaped(one))))));
    list.append(...page.keys.map((one) =>
      make("li", {}, this.step(rest(one.key) || shown(one.key), () => this.open(one.key)),
        make("span", { class: one.siblings > 1 ? "busy-text" : "quiet" },
          one.siblings > 1 ? `${one.siblings} values in conflict` : (one.type ? one.type + " · " : "") + bytes(one.bytes)))));
    const next = page.next === undefined ? null
      : make("button", { type: "button", onclick: () => this.more(prefix, page.next) }, "More");
    return replace(this.note, next ?? (list.childElementCount === 0 ? "No keys." : ""));
  }
}

// Decodes a percent-encoded name. One that is not UTF-8 stays encoded.
function name(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
