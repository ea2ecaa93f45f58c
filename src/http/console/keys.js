// The key browser. It groups keys at slashes, like folders.

import { escaped, get } from "./api.js";
import { copies } from "./copies.js";
import { byId, bytes, make, replace, visible } from "./dom.js";

const AT_ONCE = 100;

const shown = (name) => visible(typeof name === "string" ? name : name.encoded);

export class Keys {
  constructor(open) {
    this.open = open;
    this.place = byId("keys");
    byId("browse").addEventListener("click", () => {
      if (this.place.childElementCount > 0) replace(this.place);
      else this.enter("");
    });
  }

  async enter(prefix) {
    this.list = make("ul", { class: "names" });
    this.note = make("p", { class: "note", role: "status" });
    const list = this.list;
    const again = () => {
      replace(list);
      if (list === this.list) this.more(prefix, null);
    };
    replace(this.place, this.way(prefix), list, this.note, copies(prefix, again));
    await this.more(prefix, null);
    this.place.querySelector(".names button, nav button")?.focus();
  }

  // The breadcrumbs of a prefix.
  way(prefix) {
    const parts = prefix.split("%2F").slice(0, -1);
    const steps = parts.map((part, at) => {
      const to = parts.slice(0, at + 1).join("%2F") + "%2F";
      return this.step(visible(name(part)) + "/", () => this.enter(to));
    });
    return make("nav", { "aria-label": "Prefix" }, this.step("All keys", () => this.enter("")), steps);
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
    const rest = (whole) => shown(whole).slice(visible(name(prefix)).length);
    list.append(...page.prefixes.map((one) =>
      make("li", {}, this.step(rest(one), () => this.enter(escaped(one))))));
    list.append(...page.keys.map((one) =>
      make("li", {}, this.step(rest(one.key) || shown(one.key), () => this.open(one.key)),
        make("span", { class: one.siblings > 1 ? "busy-text" : "quiet" },
          one.siblings > 1 ? `${one.siblings} values in conflict` : bytes(one.bytes)))));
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
