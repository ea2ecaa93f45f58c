// The panel of the strong prefixes, shown if there are any. Their problems are among the findings.

import { byId, count, make, replace, visible } from "./dom.js";
import { cell } from "./members.js";

const COLUMNS = [["Holds", "held"], ["Takeovers", "takeovers"], ["Without a majority", "without_majority"]];

const rule = ({ prefix, state }) => make("span", { class: "hint" },
  make("code", { class: "value" }, make("bdi", {}, visible(prefix) || "all keys")), " ",
  make("span", { class: `pill ${state === "strong" ? "good" : "busy"}` }, state === "strong" ? "IN FORCE" : `PENDING · ${state.toUpperCase()}`), " ");

// A member leaves out `strong` while all its numbers are zero.
const row = ({ name, figures }) => make("tr", {},
  make("th", { scope: "row" }, make("span", { class: "name" }, name)),
  COLUMNS.map(([label, field]) => cell(label, { class: "num" }, figures ? count(figures.strong?.[field] ?? 0) : "–")));

export function showStrong({ ring, members }) {
  const rules = ring?.strong ?? [];
  byId("strong").hidden = rules.length === 0;
  replace(byId("strong-rules"), rules.map(rule));
  replace(byId("strong-body"), members.map(row));
}
