/**
 * How a session is stored: as a map of its fields, with two more.
 *
 * - `created` is written only once. A change on the other side of a cut outlives a logout, but lacks this field.
 * - `value` is a copy of the whole session. Version 0.7.0 of this client expects it in a map that it changes.
 *
 * A session that cannot be a map has the plain form of the merge `newest`, `{at, value}`. Version 0.7.0 may also have
 * stored a plain null, which marks a session as ended.
 */

import { QuorateError, type Found } from "./answers.js";
import type { Client } from "./client.js";
import type { Key } from "./keys.js";
import { newest } from "./merges.js";
import { toJson } from "./values.js";

export type Fields = Record<string, any>;

/** Fields of a session with these names get one more `_` before them in the map. */
const RESERVED = /^_*(created|value|at|)$/;

/** How often a conditional write of a plain session is tried. Each failure means that another write succeeded. */
const ATTEMPTS = 100;

/** The session that a record holds, if any. */
export function sessionIn({ values, expires }: Found): Fields | undefined {
  const map = values.find((value) => value?.created !== undefined);
  const plain = values.filter((value) => value?.at !== undefined);
  const stored = map ?? (plain.length ? plain.reduce(newest.join) : undefined);
  if (!stored || plain.some(({ value }) => !value)) return undefined;
  const fields = map ? fromMap(map) : stored.value;
  // A renewal does not write the cookie.
  const end = expires[values.indexOf(stored)];
  if (end && fields.cookie?.expires) fields.cookie.expires = end.toISOString();
  return fields;
}

/** The writes of one session. `ttl` is in seconds. */
export class StoredSession {
  constructor(
    readonly client: Client,
    readonly key: Key,
  ) {}

  /** Stores a session, in place of any other one. */
  async create(fields: Fields, ttl: number): Promise<void> {
    const set = { ...toMap(fields), created: new Date(), value: fields };
    try {
      // A condition would need a majority, which one side of a cut lacks.
      const { values } = await this.client.read(this.key);
      if (!values.length) return void (await this.client.changeFields(this.key, { set }, { ttl }));
    } catch (error) {
      if (!needsPlainForm(error)) throw error;
    }
    await this.client.put(this.key, newest.dump(undefined, fields), { ttl });
  }

  /** Writes the fields that differ between `before` and `after`, and renews the session, if it still exists. */
  async change(before: Fields, after: Fields, ttl: number): Promise<void> {
    const { set, remove, isEmpty: isRenewal } = difference(before, after);
    const changes = { set: { ...toMap(set), value: after }, remove: remove.map(escaped) };
    try {
      if (isRenewal) return void (await this.client.renew(this.key, ttl));
      const map = await this.client.changeFields(this.key, changes, { ttl, ifMatch: "*" });
      // Otherwise the map is what a cut has left, and a plain value beside it may be the session.
      if (map.created !== undefined) return hasWrongCopy(map) ? await this.#correctCopy() : undefined;
    } catch (error) {
      if (failedCondition(error)) return;
      if (!needsPlainForm(error)) throw error;
    }
    const apply = (stored: Fields) =>
      Object.fromEntries(Object.entries({ ...stored, ...set }).filter(([name]) => !remove.includes(name)));
    await this.#rewrite(apply, ttl, isRenewal ? 1 : ATTEMPTS).catch((error) => {
      // The write that came first has renewed the session.
      if (!(isRenewal && failedCondition(error))) throw error;
    });
  }

  /** Ends the session, also for the writes that are under way. */
  async delete(): Promise<void> {
    await this.client.delete(this.key);
  }

  /** Writes the copy again. If another request changes the map first, that request corrects it. */
  async #correctCopy(): Promise<void> {
    try {
      const found = await this.client.read(this.key);
      if (found.type !== "map" || !hasWrongCopy(found.values[0])) return;
      await this.client.changeFields(this.key, { set: { value: sessionIn(found) } }, { ifMatch: found.etag });
    } catch (error) {
      // The change itself is saved.
      if (!(error instanceof QuorateError)) throw error;
    }
  }

  /** Replaces the stored session by a plain one, if nobody has written or deleted it since it was read. */
  async #rewrite(change: (stored: Fields) => Fields, ttl: number, attempts: number): Promise<void> {
    const found = await this.client.read(this.key);
    const stored = sessionIn(found);
    if (!stored) return;
    try {
      await this.client.put(this.key, newest.dump(undefined, change(stored)), { ttl, ifMatch: found.etag });
    } catch (error) {
      if (!failedCondition(error) || attempts === 1) throw error;
      await this.#rewrite(change, ttl, attempts - 1);
    }
  }
}

function failedCondition(error: unknown): boolean {
  return error instanceof QuorateError && error.code === "condition_failed";
}

/**
 * Whether a change was refused where a plain write may work: a proxy redirects (307, 308), or the session is plain or too
 * large for a map (409, 413).
 */
function needsPlainForm(error: unknown): boolean {
  if (!(error instanceof QuorateError)) return false;
  return error.outcome === "not_applied" && [307, 308, 409, 413].includes(error.status);
}

/** Whether the copy in a map lacks the change of a parallel request. */
function hasWrongCopy(map: Fields): boolean {
  return map.created !== undefined && !difference(map.value, fromMap(map)).isEmpty;
}

function difference(before: Fields, after: Fields): { set: Fields; remove: string[]; isEmpty: boolean } {
  const set = Object.fromEntries(Object.entries(after).filter(([name, value]) => differs(before, name, value)));
  const remove = Object.keys(before).filter((name) => !Object.hasOwn(after, name));
  return { set, remove, isEmpty: !Object.keys(set).length && !remove.length };
}

function differs(before: Fields, name: string, value: any): boolean {
  if (!Object.hasOwn(before, name)) return true;
  if (name !== "cookie") return toJson(before[name]) !== toJson(value);
  // Every request moves `expires`, and express-session calculates `originalMaxAge` anew from two readings of the clock.
  const settings = (cookie: Fields) => toJson({ ...cookie, expires: !cookie.expires, originalMaxAge: 0 });
  const drift = Math.abs(before.cookie.originalMaxAge - value.originalMaxAge);
  return drift >= 1000 || settings(before.cookie) !== settings(value);
}

function escaped(name: string): string {
  return RESERVED.test(name) ? `_${name}` : name;
}

function toMap(fields: Fields): Fields {
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [escaped(name), value]));
}

function fromMap({ created, value, ...map }: Fields): Fields {
  return Object.fromEntries(
    Object.entries(map).map(([name, value]) => [RESERVED.test(name) ? name.slice(1) : name, value]),
  );
}
