// The panel of the strong prefixes and of the shard's replicas, shown if there is a rule. Their problems are among the findings.

import { byId, count, make, replace, visible } from "./dom.js";
import { cell } from "./members.js";

const COLUMNS = [["Keys", "keys"], ["Behind", "entries_behind"]];
const STATES = { strong: ["good", "IN FORCE"], ordinary: ["good", "EXCEPTION"] };

function rule({ prefix, state }) {
  const [look, text] = STATES[state] ?? ["busy", `PENDING · ${state.toUpperCase()}`];
  return make("span", { class: "hint" },
    make("code", { class: "value" }, make("bdi", {}, visible(prefix) || "all keys")), " ",
    make("span", { class: `pill ${look}` }, text), " ");
}

// A member has no `shard` if it is silent, or if the upgrade has not founded one yet.
function row({ name, figures }) {
  const shard = figures?.shard;
  const hasReplica = shard && shard.role !== "none";
  return make("tr", {},
    make("th", { scope: "row" }, make("span", { class: "name" }, name)),
    cell("Role in the shard", {}, hasReplica ? shard.role : shard ? "forwards" : "–"),
    COLUMNS.map(([label, field]) => cell(label, { class: "num" }, hasReplica ? count(shard[field]) : "–")));
}

export function showStrong({ ring, members }) {
  const rules = ring?.strong ?? [];
  byId("strong").hidden = rules.length === 0;
  replace(byId("strong-rules"), rules.map(rule));
  replace(byId("strong-body"), members.map(row));
}
