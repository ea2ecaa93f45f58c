// The verdict in the header, and what is wrong. `quorate status` judges the same facts, and adds advice.

import { byId, counted, make, replace, visible } from "./dom.js";
import { stateOf } from "./figures.js";

const isReady = (member) =>
  member.reachable && !member.problem && stateOf(member) === "READY" && member.freshness?.state === "current";

function problemsOf(member, node) {
  const { name, figures, freshness, clock_lead_ms: lead } = member;
  if (member.problem) return [member.problem];
  if (!member.reachable) return [`${name} does not answer ${node}`];
  if (!figures) return [`${name} has not reported in time`];
  return [
    member.state === "READY" && figures.state !== "READY" && `${name} is ${figures.state}`,
    freshness?.state === "behind" && `${name} may be behind, and catches up by itself`,
    figures.troubles && `${name} reports: ${figures.troubles.join("; ")}`,
    Math.abs(lead ?? 0) >= 1000 && `the clock of ${name} differs from that of ${node} by ${Math.floor(Math.abs(lead) / 1000)} s`,
  ].filter(Boolean);
}

let shown = "";

// Lists the problems at the foot of the window, and returns the tone and the text of the verdict.
export function verdict({ node, state, replicas, members }, siteProblems) {
  const wrong = [...new Set([
    members.length > 0 && state !== "READY" && `${node} is ${state}`,
    ...members.flatMap((member) => problemsOf(member, node)),
    members.length > 0 && members.length < replicas && `the cluster has fewer members than its ${counted(replicas, "replica")} of a key`,
    siteProblems,
  ])].filter(Boolean).map(visible);
  if (wrong.join() !== shown) replace(byId("problems"), wrong.map((text) => make("li", {}, text)));
  shown = wrong.join();
  if (members.length === 0) return ["busy", `Not all well: ${node} has not joined a cluster yet`];
  const ready = `${members.filter(isReady).length} of ${members.length} nodes ready`;
  if (wrong.length === 0) return ["good", "All well: " + ready];
  return [members.every((member) => member.reachable) ? "busy" : "bad", "Not all well: " + ready];
}
