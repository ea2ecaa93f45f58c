// Lists the entries of a set, a map, a sorted set, a list or a stream in pages, with a filter.

import { clipped, counted, make, replace, say } from "./dom.js";
import { fields, items, paged, readable } from "./values.js";

const PER_PAGE = 20;
// A longer name or value opens on a click.
const CHARACTERS_SHOWN = 100;

// The stored form of a Redis client's name that is not UTF-8.
const BINARY = /^\ufffd(?:[0-9a-f]{2})+$/;

// A name as it is shown and filtered. Bytes are escaped as redis-cli does.
export function label(name) {
  if (!BINARY.test(name)) return name;
  return name.slice(1).replace(/../g, (hex) =>
    (hex >= "20" && hex < "7f" ? String.fromCharCode(Number.parseInt(hex, 16)).replace("\\", "\\\\") : "\\x" + hex));
}

// The highest score comes first. Equal scores share a rank, and their names descend, as in ZREVRANGE.
function ranking({ text }) {
  const all = fields(text).reverse().map(([name, json]) => {
    const value = json.replaceAll('"', "");
    return { name, value, score: Number(value.replace("inf", "Infinity")) };
  });
  all.sort((a, b) => b.score - a.score || 0);
  for (const [at, entry] of all.entries()) entry.rank = entry.score === all[at - 1]?.score ? all[at - 1].rank : at + 1;
  return all;
}

// Fields in conflict come first, so that a long map does not hide them.
function mapFields(one) {
  const conflicts = new Map(fields(one.conflicts ?? "{}").map(([name, values]) => [name, items(values)]));
  const all = fields(one.text).map(([name, value]) => ({ name, value, concurrent: conflicts.get(name) }));
  return all.sort((a, b) => !a.concurrent - !b.concurrent);
}

const streamPart = ({ text }, name) => new Map(fields(text)).get(name);

const streamEntries = (one) => items(streamPart(one, "entries")).map((entry) => {
  const parts = new Map(fields(entry));
  return { name: JSON.parse(parts.get("id")), value: parts.get("fields") };
});

// One line for each consumer group of a stream.
const groups = (one) => Object.entries(JSON.parse(streamPart(one, "groups"))).map(([name, group]) =>
  make("p", { class: "note group" }, "Group ", make("bdi", {}, clipped(label(name), CHARACTERS_SHOWN)),
    `: ${counted(Object.keys(group.consumers).length, "consumer")}, ${group.pending.length} pending, has read up to ${group.last_id}`));

// The names in a list or a stream are only positions, so their filter also searches the values.
export const COLLECTIONS = {
  set: { noun: "member", parse: (one) => JSON.parse(one.text).map((name) => ({ name })) },
  map: { noun: "field", parse: mapFields },
  sorted_set: { noun: "member", parse: ranking },
  list: { noun: "element", parse: (one) => items(one.text).map((value, at) => ({ name: String(at), value })), searchesValues: true },
  stream: { noun: "message", parse: streamEntries, searchesValues: true, footer: groups },
};

// A name or a value in a row. A long one opens in pages, in the form that `expand` returns.
function cell(kind, text, expand, findPager) {
  const start = clipped(text, CHARACTERS_SHOWN);
  if (text.length <= CHARACTERS_SHOWN) return make("code", { class: kind, dir: "ltr" }, start);
  const [pager, whole] = [findPager(), make("div")];
  const fill = () => pager.isOpen && !whole.firstChild && whole.append(paged(expand(text), pager));
  const ontoggle = ({ target }) => {
    pager.isOpen = target.open;
    fill();
  };
  fill();
  return make("details", { class: kind, open: pager.isOpen, ontoggle }, make("summary", {}, make("code", { dir: "ltr" }, start)), whole);
}

// `actions` returns the buttons of an entry, and `choice` the button beside one of its concurrent values.
export function entries(record, one, { actions, choice } = {}) {
  const { noun, parse, searchesValues, footer } = COLLECTIONS[one.type];
  const [all, pager] = [parse(one), record.pager(one.type)];
  const [list, total] = [make("ul", { class: "entries " + one.type }), make("span", { class: "quiet total", role: "status" })];
  const row = ({ rank, name, value, concurrent }) => make("li", {},
    rank && make("span", { class: "rank", title: "Rank" }, rank),
    BINARY.test(name) && make("span", { class: "tag" }, "bytes"),
    cell("name", label(name), (text) => ({ text }), () => record.pager(`${one.type} name ${name}`)),
    value && cell("content", value, readable, () => record.pager(`${one.type} value ${name}`)),
    actions?.(name, value),
    concurrent && make("div", { class: "concurrent" }, make("span", { class: "busy-text" }, "In conflict: "),
      concurrent.flatMap((text, at) => [cell("value", text, readable, () => record.pager(`conflict ${at} ${name}`)), choice?.(name, text)])));
  const fill = (page) => {
    const wanted = pager.filter.value;
    const matching = wanted === "" ? all : all.filter(({ name, value }) => label(name).includes(wanted) || (searchesValues && value.includes(wanted)));
    say(total, (wanted === "" ? "" : `${matching.length} of `) + counted(all.length, noun));
    pager.show(matching, PER_PAGE, (shown) => replace(list, shown.map(row)), page);
  };
  pager.filter.oninput = () => fill(1);
  pager.filter.hidden = all.length <= PER_PAGE && pager.filter.value === "";
  fill();
  return [make("div", { class: "line paging" }, total, pager.filter, pager.controls), list, ...(footer?.(one) ?? [])];
}
