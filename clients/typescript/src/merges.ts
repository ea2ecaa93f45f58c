import { QuorateError, refusal, type Found } from "./answers.js";
import { described, fromJson, isObject, toJson } from "./values.js";

/**
 * A merge makes one value of two that were written at the same moment. Use the same merge for every call on a key: it
 * also decides how the value is stored. The Python client stores values in the same way.
 *
 * Any function of two values will do as well. It must give the same result whichever value comes first, and when a
 * value is merged again.
 */
export interface Merge<V, Stored = any> {
  /** Makes one stored value of two. */
  join(a: Stored, b: Stored): Stored;
  /** What users see of a stored value, or of an absent one. */
  load(stored: Stored | undefined): V;
  /** What to store when `value` replaces what `load(stored)` returned. */
  dump(stored: Stored | undefined, value: V): Stored;
}

export type MergeFunction<V> = (a: V, b: V) => V;

/**
 * A `Set` of strings or numbers. Conflicting sets are united.
 *
 * Not for sets whose elements are removed: a removed element returns if another client updates the set at that moment.
 * Use `insert` and `remove` of the client for those.
 */
export const union: Merge<Set<any>, any[]> = checked<Set<any>, any[]>("union", "an array", Array.isArray, {
  join: (a, b) => {
    const elements = new Map([...a, ...b].map((element) => [textOf(element), element]));
    return sorted(elements).map(([, element]) => element);
  },
  load: (stored) => new Set(stored),
  dump: (_, value) => {
    if (typeof value === "string") throw new TypeError(`The new value of a union must be a Set, got ${shown(value)}`);
    return union.join([...value], []);
  },
});

/** For each writer: the number of its updates, and the sum of what it added. */
type Entries = Record<string, [updates: number, sum: number]>;

function isEntries(stored: unknown): boolean {
  const isNumber = (part: unknown) => ["number", "bigint"].includes(typeof part) || part instanceof Number;
  const isEntry = (entry: unknown) => Array.isArray(entry) && entry.length === 2 && entry.every(isNumber);
  return isObject(stored) && Object.values(stored).every(isEntry);
}

/** Adds numbers. It refuses a sum beyond the range in which a `number` has every whole number. */
function total(parts: (number | bigint)[]): number {
  const isWhole = parts.every((part) => typeof part === "bigint" || Number.isInteger(part));
  const sum = isWhole
    ? parts.reduce<bigint>((sum, part) => sum + BigInt(part), 0n)
    : parts.reduce<number>((sum, part) => sum + Number(part), 0);
  if (Math.abs(Number(sum)) <= Number.MAX_SAFE_INTEGER) return Number(sum);
  throw refusal(
    "overflow",
    `The merge \`counter\` is exact only below 2^53, but the sum is ${sum}: use \`add\` instead`,
  );
}

/** The entries that this process wrote, with the number of updates of each. */
const own = new Map<string, number>();

/**
 * A number that begins at 0 and to which programs add. Every addition counts exactly once.
 *
 * Not for a number that is set, such as a price: use `newest`. The record keeps about 25 bytes for each process that
 * ever added.
 */
export const counter: Merge<number, Entries> = checked<number, Entries>("counter", "a sum for each writer", isEntries, {
  // Each entry has one writer, so the copy with more updates includes the other one.
  join: (a, b) => byField(a, b, () => (x, y) => (x[0] < y[0] || (x[0] === y[0] && x[1] < y[1]) ? y : x)),
  load: (stored = {}) => total(Object.values(stored).map(([, sum]) => sum)),
  dump: (stored = {}, value) => {
    if (!Number.isFinite(Number(value)))
      throw new TypeError(`The new value of a counter must be a number, got ${value}`);
    const amount = total([total([value]), -counter.load(stored)]);
    if (!amount) return stored;
    // Only the last state of an own entry may be continued. If a read did not show it, start a new entry.
    const [id, [updates, sum]] = Object.entries(stored).find(([id, [updates]]) => own.get(id) === updates) ?? [
      randomId(),
      [0, 0],
    ];
    const entry: Entries[string] = [updates + 1, total([sum, amount])];
    if (own.size >= 100_000) own.clear();
    own.set(id, updates + 1);
    return { ...stored, [id]: entry };
  },
});

interface Timed {
  /** Microseconds since 1970. */
  at: number;
  value: any;
}

function isTimed(stored: unknown): boolean {
  return (
    isObject(stored) && typeof stored.at === "number" && Object.keys(stored).every((name) => /^(at|value)$/.test(name))
  );
}

/**
 * Any value. Of conflicting values the one that was written last stays, by the clocks of the clients.
 *
 * Not for values where every write matters: all others are dropped.
 */
export const newest: Merge<any, Timed> = checked<any, Timed>("newest", "a value with its time", isTimed, {
  join: (a, b) => ((a.at - b.at || (textOf(a) < textOf(b) ? -1 : 1)) < 0 ? b : a),
  load: (stored) => fromJson(toJson({ value: stored?.value })).value,
  dump: (stored, value) => {
    if (stored && textOf(stored) === textOf({ ...stored, value })) return stored;
    return { at: Math.max(Date.now() * 1000, (stored?.at ?? 0) + 1), value };
  },
});

type Fields<M> = { [F in keyof M]: M[F] extends Merge<infer V> | MergeFunction<infer V> ? V : never };

/**
 * Objects, field by field: `fields({ tags: union, visits: counter })`. Fields that are not named follow `newest`.
 *
 * Not for fields that depend on each other, such as a street and its city. A deleted field returns if another client
 * updates the object at that moment; with `changeFields` of the client it does not.
 */
export function fields<M extends Record<string, Merge<any> | MergeFunction<any>>>(
  merges: M,
): Merge<Fields<M> & Record<string, any>, Record<string, any>> {
  if (!isObject(merges)) throw new TypeError(`The merges of \`fields\` must be an object, got ${described(merges)}`);
  const named = new Map(Object.entries(merges).map(([name, merge]) => [name, mergeOf(merge)]));
  const of = (name: string) => named.get(name) ?? newest;
  // Every object inherits fields such as `constructor`.
  const field = (stored: Record<string, any>, name: string) => (Object.hasOwn(stored, name) ? stored[name] : undefined);
  const map = (names: Iterable<string>, value: (name: string) => unknown) =>
    Object.fromEntries([...new Set(names)].map((name) => [name, inField(name, () => value(name))]));
  return checked<Fields<M> & Record<string, any>, Record<string, any>>("fields", "an object", isObject, {
    join: (a, b) => byField(a, b, (name) => (x, y) => inField(name, () => of(name).join(x, y))),
    load: (stored = {}) =>
      map([...Object.keys(stored), ...named.keys()], (name) => of(name).load(field(stored, name))) as Fields<M>,
    dump: (stored = {}, value) => {
      if (!isObject(value)) throw new TypeError(`The new value of \`fields\` must be an object, got ${value}`);
      return map(Object.keys(value), (name) => of(name).dump(field(stored, name), value[name]));
    },
  });
}

/** Names the field in which a merge refuses a value. */
function inField<T>(name: string, work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw error instanceof QuorateError ? refusal(error.code, `In the field "${name}": ${error.message}`) : error;
  }
}

/** Lets a merge refuse stored values that do not have its `shape`. A stored null counts as no value. */
function checked<V, S>(
  name: string,
  shape: string,
  fits: (stored: unknown) => boolean,
  merge: Merge<V, S>,
): Merge<V, S> {
  const check = (stored: S | undefined): S | undefined => {
    if (stored === undefined || stored === null || fits(stored)) return stored ?? undefined;
    const advice = "Use the same merge for every call on a key, or delete the key first";
    throw refusal("wrong_type", `The merge \`${name}\` stores ${shape}, but found ${shown(stored)}. ${advice}`);
  };
  return {
    join: (a, b) => {
      const [x, y] = [check(a), check(b)];
      return x && y ? merge.join(x, y) : (x ?? b);
    },
    load: (stored) => merge.load(check(stored)),
    dump: (stored, value) => merge.dump(check(stored), value),
  };
}

function shown(value: unknown): string {
  if (value instanceof Blob) return "bytes";
  const text = toJson(value);
  return `the value ${text.length > 60 ? `${text.slice(0, 60)}…` : text}`;
}

export function mergeOf<V>(merge: Merge<V> | MergeFunction<V>): Merge<V> {
  if (typeof merge === "function") return { join: merge, load: (stored) => stored, dump: (_, value) => value };
  if (typeof merge?.load === "function") return merge;
  throw new TypeError(
    "`merge` must be a function of two values, or a merge such as `newest`. Options follow it: get(key, undefined, options)",
  );
}

/** Unique, not secret. Browsers have `crypto.randomUUID` on HTTPS pages only. */
export function randomId(): string {
  return (Math.random() * 2 ** 52).toString(36);
}

function byField<T>(
  a: Record<string, T>,
  b: Record<string, T>,
  join: (name: string) => MergeFunction<T>,
): Record<string, T> {
  const result = new Map(Object.entries(a));
  for (const [name, value] of Object.entries(b)) {
    result.set(name, result.has(name) ? join(name)(result.get(name)!, value) : value);
  }
  return Object.fromEntries(sorted(result));
}

function sorted<T>(entries: Iterable<[string, T]>): [string, T][] {
  return [...entries].sort(([a], [b]) => (a < b ? -1 : 1));
}

/** JSON with sorted fields: equal values have equal texts. */
function textOf(value: unknown): string {
  return toJson(value, (object) => Object.fromEntries(sorted(Object.entries(object))));
}

/** The one value that `join` makes of several. */
export function joined<T>(values: T[], join: MergeFunction<T>): T | undefined {
  return values.length ? values.reduce((a, b) => join(a, b)) : undefined;
}

/** What `get` returns for a record. */
export function mergedValue(found: Found, merge?: Merge<any> | MergeFunction<any>): any {
  if (found.huge) throw refusal("huge_key", "The key has over 100000 entries or 8 MiB: read its entries by name");
  if (!merge && found.values.length > 1) {
    const message = `The key has ${found.values.length} conflicting values: pass a merge, or \`read\` them`;
    throw new QuorateError(message, { code: "conflict", outcome: "not_applied", status: 300, found });
  }
  const { join, load } = mergeOf(merge ?? ((value) => value));
  return load(joined(found.values, join));
}
