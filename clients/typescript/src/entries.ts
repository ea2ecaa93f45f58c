/** Counters, sets, maps and sorted sets in the answers of `/v1/`, whole or with only some entries. */

import { refusal, type ValueType } from "./answers.js";
import { sumOf } from "./changes.js";

/** A member of a sorted set. */
export interface Ranked {
  member: string;
  score: number;
}

export interface TypedBody {
  value?: any[];
  type?: ValueType;
  types?: (ValueType | null | undefined)[];
  /** The number of all entries, if only some are shown. */
  entries?: number;
}

/** With the longest key, this still fits into the 8 KiB that proxies allow for a request line. */
const LONGEST_QUERY = 4000;

/** The values of `?entry=`. There are none, which reads the whole value, if the names do not fit into a URL. */
export function entryParameters(names: string[]): string[] {
  // `fetch` would encode an apostrophe after it was counted.
  const values = (names.length ? names : [""]).map((name) => encodeURIComponent(name).replaceAll("'", "%27"));
  return values.join("&entry=").length <= LONGEST_QUERY ? values : [];
}

/** Throws `wrong_type` unless a value has a wanted type. */
export function checkType({ type, types = [type] }: TypedBody, wanted: ValueType[]): void {
  if (wanted.some((one) => types.includes(one))) return;
  const found = types[0] ?? "plain value";
  throw refusal("wrong_type", `The key holds a ${found}, not a ${wanted.join(" or ")}: use \`get\``);
}

/**
 * The value of a type, with only the entries in `names` if that is given. After a cut the key may have values of other
 * types beside it, or a counter for each whole number in conflict, of which the largest is returned.
 */
export function valueIn({ value = [], type, types = [type] }: TypedBody, wanted: ValueType, names?: string[]): any {
  const values = value.filter((_, i) => types[i] === wanted);
  if (wanted === "counter") return values.length ? values.map(sumOf).reduce((a, b) => (b > a ? b : a)) : 0;
  const named = new Set(names);
  const isKept = (name: string) => !names || named.has(name);
  if (wanted === "set") return (values[0] ?? []).filter(isKept);
  const entries = Object.entries(values[0] ?? {}).filter(([name]) => isKept(name));
  return Object.fromEntries(wanted === "map" ? entries : entries.map(([name, score]) => [name, scoreIn(score)]));
}

function scoreIn(json: unknown): number {
  return Number(typeof json === "string" ? json.replace("inf", "Infinity") : json);
}

/** The members by ascending score. Equal scores are in the order of the names' UTF-8 bytes, as in Redis. */
export function ranked(scores: Record<string, number>): Ranked[] {
  const members = Object.entries(scores).map(([member, score]) => ({ member, score }));
  return members.sort((a, b) => a.score - b.score || byCodePoints(a.member, b.member));
}

/** `<` compares UTF-16 units, which puts emoji before the characters from U+E000 to U+FFFF. */
function byCodePoints(a: string, b: string): number {
  let at = 0;
  while (at < a.length && a[at] === b[at]) at++;
  return (a.codePointAt(at) ?? -1) - (b.codePointAt(at) ?? -1);
}
