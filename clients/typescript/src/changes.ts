/** The arguments and results of the changes that the server applies. */

import { described, isObject, toJson } from "./values.js";

/** Strings. A single string is one member, not its letters. */
export type Members = string | Iterable<string>;

export interface FieldChanges {
  /** Fields that get a value: any JSON. */
  set?: Record<string, unknown>;
  /** Fields to which a whole number is added. */
  add?: Record<string, number | bigint>;
  remove?: Members;
}

export interface ScoreChanges {
  /** Members that get a score: any number but NaN. */
  set?: Record<string, number>;
  /** Members to whose score a number is added. A new member begins at 0. */
  add?: Record<string, number>;
  remove?: Members;
}

export function amountOf(amount: number | bigint): bigint {
  if (typeof amount === "bigint" || Number.isSafeInteger(amount)) return BigInt(amount);
  throw new TypeError(`The amount must be a whole number below 2^53, or a bigint, got ${described(amount)}`);
}

/** A sum is a `number` only while calculating with it is exact. */
export function sumOf(sum: number | bigint): number | bigint {
  return Number.isSafeInteger(sum) ? sum : BigInt(String(sum));
}

export function membersOf(members: Members): string[] {
  const list = typeof members === "string" ? [members] : [...members];
  for (const member of list) {
    if (typeof member !== "string") throw new TypeError(`Members and field names must be strings, got ${member}`);
  }
  return list;
}

/** The `fields` of a PATCH. */
export function fieldChanges(changes: FieldChanges): object {
  return byName("field", changes, fieldOf, amountOf);
}

/** The `scores` of a PATCH. */
export function scoreChanges(changes: ScoreChanges): object {
  return byName("member", changes, scoreOf, scoreOf);
}

function fieldOf(value: unknown, name: string): unknown {
  if (value === undefined) throw new TypeError(`The field "${name}" is set to undefined: use null, or remove it`);
  // In the change itself, an error would name every field "set".
  if (typeof value !== "string" && !isObject(value)) toJson({ [name]: value });
  return value;
}

function scoreOf(score: unknown, member: string): number | string {
  if (typeof score !== "number" || Number.isNaN(score))
    throw new TypeError(`The score of "${member}" must be a number other than NaN, got the ${typeof score} ${score}`);
  return Number.isFinite(score) ? score : String(score).replace("Infinity", "inf");
}

function byName(
  noun: string,
  given: FieldChanges,
  toSet: (value: unknown, name: string) => unknown,
  toAdd: (amount: number | bigint, name: string) => unknown,
): object {
  if (!isObject(given))
    throw new TypeError(`The changes must be an object with set, add or remove, got ${described(given)}`);
  const { set = {}, add = {}, remove = [], ...others }: FieldChanges = given;
  const [other] = Object.keys(others);
  if (other !== undefined) throw new TypeError(`Unknown ${noun} operation "${other}": use set, add or remove`);
  for (const [name, part] of Object.entries({ set, add }))
    if (!isObject(part)) throw new TypeError(`\`${name}\` must be a plain object of ${noun}s, got ${part}`);
  const changes = new Map<string, object>();
  const change = (name: string, how: object) => {
    if (changes.has(name)) throw new TypeError(`The ${noun} "${name}" is in more than one of set, add and remove`);
    changes.set(name, how);
  };
  for (const [name, value] of Object.entries(set)) change(name, { set: toSet(value, name) });
  for (const [name, amount] of Object.entries(add)) change(name, { add: toAdd(amount, name) });
  for (const name of new Set(membersOf(remove))) change(name, { remove: true });
  return Object.fromEntries(changes);
}
