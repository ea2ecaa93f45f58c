// Turns the pages of a long value. A pager outlives the value, so a write changes neither the page nor the filter.

import { button, make, say, textField } from "./dom.js";

let pagers = 0;

export class Pager {
  constructor() {
    pagers += 1;
    // The explorer restores the focus by ID.
    const named = (name, label) => ({ id: `${name}-${pagers}`, class: name, "aria-label": label, title: label });
    const step = (sign, name, to) => button(sign, () => this.turn(to()), named(name.toLowerCase(), name + " page"));
    this.page = 1;
    this.back = [step("«", "First", () => 1), step("‹", "Previous", () => this.page - 1)];
    this.forward = [step("›", "Next", () => this.page + 1), step("»", "Last", () => this.pages)];
    this.number = textField(null, { ...named("page", "Page"), inputmode: "numeric" });
    this.number.addEventListener("input", () => /^\d+$/.test(this.number.value) && this.turn(Number(this.number.value)));
    this.filter = textField(null, { ...named("filter", "Filter by name"), placeholder: "filter" });
    this.total = make("span", { class: "quiet" });
    this.controls = make("nav", { class: "pager", "aria-label": "Pages" }, this.back, this.number, this.total, this.forward);
  }

  // `draw` gets the items of the open page, now and after each turn.
  show(items, perPage, draw, page = this.page) {
    this.pages = Math.max(1, Math.ceil(items.length / perPage));
    this.draw = () => draw(items.slice((this.page - 1) * perPage, this.page * perPage));
    this.controls.hidden = this.pages === 1;
    say(this.total, "of " + this.pages);
    this.turn(page);
  }

  turn(page) {
    this.page = Math.max(1, Math.min(page, this.pages));
    this.number.value = this.page;
    // A button with `disabled` would lose the focus.
    for (const one of this.back) one.ariaDisabled = this.page === 1;
    for (const one of this.forward) one.ariaDisabled = this.page === this.pages;
    this.draw();
  }
}
