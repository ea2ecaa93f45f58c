import { fromJson, toJson } from "./values.js";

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
 */
export const union: Merge<Set<any>, any[]> = {
  join: (a, b) => {
    const elements = new Map([...a, ...b].map((element) => [textOf(element), element]));
    return sorted(elements).map(([, element]) => element);
  },
  load: (stored) => new Set(stored),
  dump: (_, value) => union.join([...value], []),
};

/** For each writer: the number of its updates, and the sum of what it added. */
type Entries = Record<string, [updates: number, sum: number]>;

/** The entries that this process wrote, with the number of updates of each. */
const own = new Map<string, number>();

/**
 * A number that begins at 0 and to which programs add. Every addition counts exactly once.
 *
 * Not for a number that is set, such as a price: use `newest`. The record keeps about 25 bytes for each process that
 * ever added.
 */
export const counter: Merge<number, Entries> = {
  // Each entry has one writer, so the copy with more updates includes the other one.
  join: (a, b) => byField(a, b, () => (x, y) => ((x[0] - y[0] || x[1] - y[1]) < 0 ? y : x)),
  load: (stored = {}) => Object.values(stored).reduce((total, [, sum]) => total + sum, 0),
  dump: (stored = {}, value) => {
    const amount = value - counter.load(stored);
    if (!amount) return stored;
    // Only the last state of an own entry may be continued. If a read did not show it, start a new entry.
    const [id, [updates, sum]] = Object.entries(stored).find(([id, [updates]]) => own.get(id) === updates) ?? [
      randomId(),
      [0, 0],
    ];
    if (own.size >= 100_000) own.clear();
    own.set(id, updates + 1);
    return { ...stored, [id]: [updates + 1, sum + amount] };
  },
};

interface Timed {
  /** Microseconds since 1970. */
  at: number;
  value: any;
}

/**
 * Any value. Of conflicting values the one that was written last stays, by the clocks of the clients.
 *
 * Not for values where every write matters: all others are dropped.
 */
export const newest: Merge<any, Timed> = {
  join: (a, b) => ((a.at - b.at || (textOf(a) < textOf(b) ? -1 : 1)) < 0 ? b : a),
  load: (stored) => fromJson(toJson({ value: stored?.value })).value,
  dump: (stored, value) => {
    if (stored && textOf(stored) === textOf({ ...stored, value })) return stored;
    return { at: Math.max(Date.now() * 1000, (stored?.at ?? 0) + 1), value };
  },
};

type Fields<M> = { [F in keyof M]: M[F] extends Merge<infer V> | MergeFunction<infer V> ? V : never };

/**
 * Objects, field by field: `fields({ tags: union, visits: counter })`. Fields that are not named follow `newest`.
 *
 * Not for fields that depend on each other, such as a street and its city. A deleted field returns if another client
 * updates the object at that moment.
 */
export function fields<M extends Record<string, Merge<any> | MergeFunction<any>>>(
  merges: M,
): Merge<Fields<M> & Record<string, any>, Record<string, any>> {
  const named = new Map(Object.entries(merges).map(([name, merge]) => [name, mergeOf(merge)]));
  const of = (name: string) => named.get(name) ?? newest;
  // Every object inherits fields such as `constructor`.
  const field = (stored: Record<string, any>, name: string) => (Object.hasOwn(stored, name) ? stored[name] : undefined);
  const map = (names: Iterable<string>, value: (name: string) => unknown) =>
    Object.fromEntries([...new Set(names)].map((name) => [name, value(name)]));
  return {
    join: (a, b) => byField(a, b, (name) => of(name).join),
    load: (stored = {}) =>
      map([...Object.keys(stored), ...named.keys()], (name) => of(name).load(field(stored, name))) as Fields<M>,
    dump: (stored = {}, value) => map(Object.keys(value), (name) => of(name).dump(field(stored, name), value[name])),
  };
}

export function mergeOf<V>(merge: Merge<V> | MergeFunction<V>): Merge<V> {
  if (typeof merge !== "function") return merge;
  return { join: merge, load: (stored) => stored, dump: (_, value) => value };
}

/** Unique, not secret. Browsers have `crypto.randomUUID` on HTTPS pages only, and Node.js 18 has no global `crypto`. */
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
