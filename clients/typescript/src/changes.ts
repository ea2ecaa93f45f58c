/** The arguments and results of the changes that the server applies. */

import { isObject, toJson } from "./values.js";

/** Strings. A single string is one member, not its letters. */
export type Members = string | Iterable<string>;

export interface FieldChanges {
  /** Fields that get a value: any JSON. */
  set?: Record<string, unknown>;
  /** Fields to which a whole number is added. */
  add?: Record<string, number | bigint>;
  remove?: Members;
}

export function amountOf(amount: number | bigint): bigint {
  if (typeof amount === "bigint" || Number.isSafeInteger(amount)) return BigInt(amount);
  const given = typeof amount === "string" ? `"${amount}"` : amount;
  throw new TypeError(`The amount must be a whole number below 2^53, or a bigint, got ${given}`);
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
export function fieldChanges({ set = {}, add = {}, remove = [], ...others }: FieldChanges): object {
  const [other] = Object.keys(others);
  if (other !== undefined) throw new TypeError(`Unknown field operation "${other}": use set, add or remove`);
  const changes = new Map<string, object>();
  const change = (name: string, how: object) => {
    if (changes.has(name)) throw new TypeError(`The field "${name}" is in more than one of set, add and remove`);
    changes.set(name, how);
  };
  for (const [name, value] of entriesOf("set", set)) {
    if (value === undefined) throw new TypeError(`The field "${name}" is set to undefined: use null, or remove it`);
    // In the change itself, an error would name every field "set".
    if (typeof value !== "string" && !isObject(value)) toJson({ [name]: value });
    change(name, { set: value });
  }
  for (const [name, amount] of entriesOf("add", add)) change(name, { add: amountOf(amount) });
  for (const name of new Set(membersOf(remove))) change(name, { remove: true });
  return Object.fromEntries(changes);
}

function entriesOf<T>(name: string, fields: Record<string, T>): [string, T][] {
  if (!isObject(fields)) throw new TypeError(`\`${name}\` must be a plain object of fields, got ${fields}`);
  return Object.entries(fields);
}
