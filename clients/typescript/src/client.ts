import {
  foundIn,
  jsonIn,
  listed,
  NO_TAG,
  QuorateError,
  refusal,
  type Answer,
  type Found,
  type ValueType,
} from "./answers.js";
import {
  amountOf,
  fieldChanges,
  membersOf,
  scoreChanges,
  sumOf,
  type FieldChanges,
  type Members,
  type ScoreChanges,
} from "./changes.js";
import { checkType, entryParameters, ranked, valueIn, type Ranked, type TypedBody } from "./entries.js";
import { encoded, keyIn, pathOf, type Key } from "./keys.js";
import { Lock, type LockOptions } from "./lock.js";
import { complete, sendMany, several } from "./many.js";
import { joined, mergedValue, mergeOf, randomId, type Merge, type MergeFunction } from "./merges.js";
import { Mirror } from "./mirror.js";
import { Nodes, wait, type CallOptions, type ClientOptions, type Request } from "./nodes.js";
import { CALL, CHANGE, checked, checkOptions, ENTRY_CHANGE, LOCK, WRITE } from "./options.js";
import { encode, toJson, toStored } from "./values.js";
import { watch, type WatchEvent } from "./watch.js";

export interface WriteOptions extends CallOptions {
  /** Seconds until the value expires. Without it the value stays, except that `update` keeps the expiry. */
  ttl?: number;
}

export interface ChangeOptions extends CallOptions {
  /** Seconds until the key expires, or null to make it permanent. Without it the key keeps its expiry. */
  ttl?: number | null;
  /** The `etag` of a `read`, or `"*"` for any value: changes the key only if it still has that. */
  ifMatch?: string;
}

export interface EntryChangeOptions extends ChangeOptions {
  /** Returns only the entries that the call names, which is faster for a large value. */
  minimal?: boolean;
}

export interface Conditions {
  /** The clock of a `read`: replaces what that showed, and keeps what others wrote since, as a conflict. */
  clock?: string;
  /** The `etag` of a `read`: writes only if the key still has exactly these values, or none if it had none. */
  ifMatch?: string;
}

export interface WaitOptions extends CallOptions {
  /** The `etag` of a `read`. Without it, the call waits until the key has a value. */
  etag?: string;
  /** Milliseconds to wait, rounded up to whole seconds. Without it there is no limit. */
  timeout?: number;
}

/** A key, its new value, and its own `ttl`. */
export type Entry = readonly [key: Key, value: unknown, options?: { ttl?: number }];

export interface Written {
  /** For the next `put` of the key. */
  clock: string;
  /** How many values the key has now. More than one is a conflict. */
  siblings: number;
  /** Names the value, for `ifMatch`. Empty in a conflict, and then no use for `ifMatch`: `read` the key. */
  etag: string;
}

/** An option that only `update` passes to `put`. */
interface FixedExpiry {
  /** The time at which the value expires, or `"never"`. */
  expires?: string;
}

const JSON_BODY = { "content-type": "application/json" };

/** How long one request waits. A longer wait takes several, so that it leaves a node that has gone silent. */
const LONGEST_WAIT_MS = 20_000;

/** The calls that change each type. */
const CALLS = {
  counter: "`add`",
  set: "`insert` and `remove`",
  map: "`changeFields`",
  sorted_set: "`changeScores`",
  list: "a Redis client",
  stream: "a Redis client",
};

export class Client {
  readonly #nodes: Nodes;
  readonly #updates = new Map<string, Promise<void>>();

  /** `endpoints` are client addresses of nodes, such as `http://127.0.0.1:8080`. With several, calls survive a dead node. */
  constructor(endpoints: string | string[], options: ClientOptions = {}) {
    checkOptions("Client", options, ["token", "deadline", "sites", "fetch"]);
    this.#nodes = new Nodes([endpoints].flat(), options);
  }

  /** Adds a whole number to a counter. Returns the sum: a `bigint` if it is beyond `Number.MAX_SAFE_INTEGER`. */
  async add(key: Key, amount: number | bigint = 1, options: ChangeOptions = {}): Promise<number | bigint> {
    checkOptions("add", options, CHANGE);
    return this.#change(key, "counter", { add: amountOf(amount) }, options);
  }

  /** Inserts strings into a set, and returns all its members. */
  async insert(key: Key, members: Members, options: EntryChangeOptions = {}): Promise<string[]> {
    checkOptions("insert", options, ENTRY_CHANGE);
    return this.#change(key, "set", { insert: membersOf(members) }, options);
  }

  /** Removes strings from a set, and returns the remaining members. */
  async remove(key: Key, members: Members, options: EntryChangeOptions = {}): Promise<string[]> {
    checkOptions("remove", options, ENTRY_CHANGE);
    return this.#change(key, "set", { remove: membersOf(members) }, options);
  }

  /** Sets, adds to and removes fields of a map in one step, and returns all its fields. */
  async changeFields(key: Key, changes: FieldChanges, options: EntryChangeOptions = {}): Promise<Record<string, any>> {
    checkOptions("changeFields", options, ENTRY_CHANGE);
    const fields = await this.#change(key, "map", { fields: fieldChanges(changes) }, options);
    for (const name of Object.keys(changes.add ?? {})) if (fields?.[name]) fields[name] = sumOf(fields[name]);
    return fields;
  }

  /** Changes a sorted set in one step, and returns the new scores of the members in `set` and `add`. */
  async changeScores(key: Key, changes: ScoreChanges, options: ChangeOptions = {}): Promise<Record<string, number>> {
    checkOptions("changeScores", options, CHANGE);
    return this.#change(key, "sorted_set", { scores: scoreChanges(changes) }, { ...options, minimal: true });
  }

  /** Lets a key expire in `ttl` seconds, or never if that is null, without writing its value. Returns whether it exists. */
  async renew(key: Key, ttl: number | null, options: Omit<ChangeOptions, "ttl"> = {}): Promise<boolean> {
    checkOptions("renew", options, [...CALL, "ifMatch"]);
    if (ttl === undefined) throw new TypeError("`renew` needs a ttl: a number of seconds, or null for no expiry");
    const headers = { ...JSON_BODY, prefer: "return=minimal" };
    return existed(this.#write({ method: "PATCH", headers, body: "{}" }, key, { ...options, ttl }));
  }

  /** Lets the server change a value, and returns the new one: undefined if the token may not read it. */
  async #change(key: Key, type: ValueType, change: object, options: EntryChangeOptions): Promise<any> {
    const headers = { ...JSON_BODY, prefer: options.minimal ? "return=minimal" : undefined };
    const request = { method: "PATCH", headers, body: toJson(change), once: true } as const;
    const body = jsonIn(await this.#write(request, key, options));
    return body.value && valueIn(body, type);
  }

  /** Returns those of the strings that are in a set, without reading its other members. */
  async getMembers(key: Key, members: Members, options: CallOptions = {}): Promise<string[]> {
    checkOptions("getMembers", options, CALL);
    return this.#getEntries(key, "set", membersOf(members), options);
  }

  /** Returns those of the fields that a map has, without reading its other fields. */
  async getFields(key: Key, names: Members, options: CallOptions = {}): Promise<Record<string, any>> {
    checkOptions("getFields", options, CALL);
    return this.#getEntries(key, "map", membersOf(names), options);
  }

  /** Returns the scores of those members that a sorted set has, without reading its other members. */
  async getScores(key: Key, members: Members, options: CallOptions = {}): Promise<Record<string, number>> {
    checkOptions("getScores", options, CALL);
    return this.#getEntries(key, "sorted_set", membersOf(members), options);
  }

  /** Returns the number of entries of a set, map or sorted set, without reading them. */
  async countEntries(key: Key, options: CallOptions = {}): Promise<number> {
    checkOptions("countEntries", options, CALL);
    return (await this.#readEntries(key, ["set", "map", "sorted_set"], [], options)).entries ?? 0;
  }

  /** Reads a whole sorted set, and returns it with the highest score first. Equal scores are ordered as in Redis. */
  async ranking(key: Key, options: CallOptions & { lowestFirst?: boolean } = {}): Promise<Ranked[]> {
    checkOptions("ranking", options, [...CALL, "lowestFirst"]);
    const members = ranked(await this.#getEntries(key, "sorted_set", undefined, options));
    return options.lowestFirst ? members : members.reverse();
  }

  async #getEntries(key: Key, type: ValueType, names: string[] | undefined, options: CallOptions): Promise<any> {
    return valueIn(await this.#readEntries(key, [type], names, options), type, names);
  }

  async #readEntries(
    key: Key,
    types: ValueType[],
    names: string[] | undefined,
    options: CallOptions,
  ): Promise<TypedBody> {
    const query = { entry: names ? entryParameters(names) : [] };
    try {
      const body = jsonIn(await this.#nodes.call({ method: "GET", path: `/v1/${pathOf(key)}`, query }, options));
      checkType(body, types);
      return body;
    } catch (error) {
      absent(error);
      return {};
    }
  }

  /**
   * Changes a plain value and returns the new one. Concurrent updates are not lost. `change` gets the current value and
   * returns its replacement. `merge` makes one value of two that are in conflict.
   */
  update<V>(key: Key, change: (value: V) => V | Promise<V>, merge: Merge<V>, options?: WriteOptions): Promise<V>;
  update<V>(
    key: Key,
    change: (value: V | undefined) => V | Promise<V>,
    merge: MergeFunction<V>,
    options?: WriteOptions,
  ): Promise<V>;
  async update(
    key: Key,
    change: (value: any) => unknown,
    merge: Merge<any> | MergeFunction<any>,
    options: WriteOptions = {},
  ) {
    checkOptions("update", options, WRITE);
    const { join, load, dump } = mergeOf(merge);
    const until = this.#nodes.deadline(options);
    const left = () => checked({ ...options, deadline: until - performance.now() });
    return this.#inTurn(pathOf(key), left(), async () => {
      const { values, clock, type, expires } = await this.read(key, left());
      if (type)
        throw refusal("wrong_type", `The key holds a ${type}, which \`update\` would replace: use ${CALLS[type]}`);
      const old = joined(values, join);
      const value = await change(load(old));
      if (value === undefined) throw new TypeError("The `change` function must return the new value");
      const stored = dump(old, value);
      const { siblings } = await this.#replace(key, stored, expires, { ...left(), clock });
      if (siblings === 1) return load(stored);
      try {
        return load(await this.#merge(key, join, stored, left()));
      } catch (error) {
        // The update itself is stored, so it has not failed. The next call merges, or says why it cannot.
        if (error instanceof QuorateError) return load(stored);
        throw error;
      }
    });
  }

  /** Writes the successor of the values with these expiry times. Without `ttl` it lasts as long as the last of them. */
  async #replace(key: Key, value: unknown, ends: Found["expires"], options: WriteOptions & Conditions) {
    if (options.ttl !== undefined || !ends.length) return this.put(key, value, options);
    const end = ends.includes(null) ? undefined : Math.max(...ends.map(Number));
    const fixed: FixedExpiry = { expires: end ? new Date(end).toISOString() : "never" };
    try {
      return await this.put(key, value, { ...options, ...fixed });
    } catch (error) {
      if (!(error instanceof QuorateError) || error.code !== "parameter_unknown" || error.outcome === "unknown")
        throw error;
      // Nodes up to 0.7.0 take only a `ttl`.
      return this.put(key, value, { ...options, ttl: end && Math.max(1, Math.round((end - Date.now()) / 1000)) });
    }
  }

  /** Merges `stored` with the values that were written at the same moment. */
  async #merge(key: Key, join: MergeFunction<any>, stored: unknown, options: WriteOptions): Promise<unknown> {
    try {
      const { values, etag, expires } = await this.read(key, options);
      if (values.length) stored = joined(values, join);
      if (values.length > 1) await this.#replace(key, stored, expires, { ...options, ifMatch: etag });
    } catch (error) {
      if (!(error instanceof QuorateError)) throw error;
      // Another client has written since, and merges. If no node answered, the next update merges.
      if (error.found?.values.length) stored = joined(error.found.values, join);
    }
    return stored;
  }

  /** Returns the value of a key. Values in conflict are merged; without a `merge` they are an error. */
  get<V>(key: Key, merge: Merge<V>, options?: CallOptions): Promise<V>;
  get<V = any>(key: Key, merge?: MergeFunction<V>, options?: CallOptions): Promise<V | undefined>;
  async get(key: Key, merge?: Merge<any> | MergeFunction<any>, options: CallOptions = {}) {
    checkOptions("get", options, CALL);
    return mergedValue(await this.read(key, checked(options)), merge);
  }

  /** Returns all that a key holds, with the clock for a `put` that replaces it. Bytes come as a `Blob` with their type. */
  async read<T = any>(key: Key, options: CallOptions = {}): Promise<Found<T>> {
    checkOptions("read", options, CALL);
    try {
      return foundIn(await this.#nodes.call({ method: "GET", path: `/kv/${pathOf(key)}` }, options));
    } catch (error) {
      return absent(error);
    }
  }

  /** Replaces what is there. A `Blob`, an `ArrayBuffer` or a view of one is stored as bytes, everything else as JSON. */
  async put(key: Key, value: unknown, options: WriteOptions & Conditions = {}): Promise<Written> {
    checkOptions("put", options, [...WRITE, "clock", "ifMatch"]);
    const [type, body] = await encode(value);
    const answer = await this.#write({ method: "PUT", headers: { "content-type": type }, body }, key, options);
    const { clock, siblings = 1 } = jsonIn(answer);
    return { clock, siblings, etag: answer.headers.get("etag") ?? "" };
  }

  /** Writes a value if the key has none. Otherwise it throws `condition_failed`, with the present values in `found`. */
  async create(key: Key, value: unknown, options: WriteOptions = {}): Promise<Written> {
    checkOptions("create", options, WRITE);
    return this.put(key, value, checked({ ...options, ifMatch: "" }));
  }

  /** Deletes what is there, and returns whether there was anything. */
  async delete(key: Key, options: CallOptions & Conditions = {}): Promise<boolean> {
    checkOptions("delete", options, [...CALL, "clock", "ifMatch"]);
    return existed(this.#write({ method: "DELETE" }, key, options));
  }

  /** Returns the value of each key, as `get` does. Failures are as for `readMany`. */
  getMany<V>(keys: Iterable<Key>, merge: Merge<V>, options?: CallOptions): Promise<V[]>;
  getMany<V = any>(keys: Iterable<Key>, merge?: MergeFunction<V>, options?: CallOptions): Promise<(V | undefined)[]>;
  async getMany(keys: Iterable<Key>, merge?: Merge<any> | MergeFunction<any>, options: CallOptions = {}) {
    checkOptions("getMany", options, CALL);
    const values = (await this.#readEach(keys, options)).map((found) => {
      try {
        return found instanceof QuorateError ? found : mergedValue(found, merge);
      } catch (error) {
        if (error instanceof QuorateError) return error;
        throw error;
      }
    });
    return complete(values, "read");
  }

  /**
   * Returns the record of each key, with one request for up to 1000 keys. Each request has its own deadline. If some
   * keys fail, a `BatchError` has their errors and the results of the others.
   */
  async readMany<T = any>(keys: Iterable<Key>, options: CallOptions = {}): Promise<Found<T>[]> {
    checkOptions("readMany", options, CALL);
    return complete(await this.#readEach(keys, options), "read");
  }

  #readEach(keys: Iterable<Key>, options: CallOptions): Promise<(Found | QuorateError)[]> {
    const items = several(keys).map((key) => ({ key }));
    return sendMany(this.#nodes, "read", items, (result) => ({ ...listed(result), etag: result.etag ?? "" }), options);
  }

  /** Writes values, each as `put` does. It is not a transaction: see `readMany` for failures. */
  async putMany(entries: Iterable<Entry>, options: WriteOptions = {}): Promise<Written[]> {
    checkOptions("putMany", options, WRITE);
    if (!entries?.[Symbol.iterator])
      throw new TypeError("`entries` must be an array of [key, value]: for an object, use Object.entries");
    const items = Array.from(entries, async (entry) => {
      if (!Array.isArray(entry)) throw new TypeError("Each entry must be an array: [key, value]");
      checkOptions("putMany entry", entry[2], ["ttl"]);
      const [key, value, { ttl = options.ttl } = {}] = entry as Entry;
      const fields = `"method":"PUT","clock":"latest","ttl":${toJson(ttl ?? null)},"value":${await toStored(value)}`;
      return { key, fields };
    });
    const written = ({ clock, siblings = 1, etag = "" }: Written) => ({ clock, siblings, etag });
    return complete(await sendMany(this.#nodes, "write", await Promise.all(items), written, options), "write");
  }

  /** Deletes keys, and returns for each whether it had a value. See `readMany` for failures. */
  async deleteMany(keys: Iterable<Key>, options: CallOptions = {}): Promise<boolean[]> {
    checkOptions("deleteMany", options, CALL);
    const fields = '"method":"DELETE"';
    const items = several(keys).map((key) => ({ key, fields }));
    return complete(await sendMany(this.#nodes, "write", items, ({ status }) => status !== 404, options), "write");
  }

  /** Waits until a key no longer has the values with the `etag`. Returns its record, or undefined after `timeout`. */
  async wait<T = any>(key: Key, options: WaitOptions = {}): Promise<Found<T> | undefined> {
    checkOptions("wait", options, [...CALL, "etag", "timeout"]);
    const { etag, timeout = Infinity } = options;
    if (etag === NO_TAG) throw new TypeError("A listed record has no etag: `read` the key first");
    const until = performance.now() + timeout;
    const request = {
      method: "GET",
      path: `/kv/${pathOf(key)}`,
      headers: { "if-none-match": etag || undefined },
    } as const;
    for (;;) {
      const waitsUntil = Math.min(until, performance.now() + LONGEST_WAIT_MS);
      try {
        const answer = await this.#nodes.call({ ...request, waitsUntil }, options);
        if (answer.status !== 304) return foundIn(answer);
      } catch (error) {
        const found = absent(error);
        if (etag) return found;
      }
      if (performance.now() >= until) return undefined;
      await wait(50, options.signal); // A node that shuts down answers at once.
    }
  }

  /**
   * Yields the keys that begin with `prefix`, and then their changes, until the loop is left or `signal` aborts. It
   * throws if no node has sent all keys by the deadline. After that it reconnects for as long as it takes, and throws
   * only if a node refuses it, for example because its token was revoked.
   */
  watch<T = any>(prefix: Key = "", options: CallOptions = {}): AsyncGenerator<WatchEvent<T>, void, undefined> {
    checkOptions("watch", options, CALL);
    return watch(this.#nodes, prefix, options);
  }

  /** Loads the keys that begin with `prefix` into a local copy, which stays current until it is closed. */
  async mirror<T = any>(prefix: Key = "", options: CallOptions = {}): Promise<Mirror<T>> {
    checkOptions("mirror", options, CALL);
    return Mirror.open((signal) => this.watch<T>(prefix, checked({ ...options, signal })), options.signal);
  }

  /** Acquires the lock with this strong key. Throws `lock_busy` if others hold it for all of `timeout`. */
  async lock(key: Key, options: LockOptions): Promise<Lock> {
    checkOptions("lock", options, LOCK);
    return Lock.acquire(this.#nodes, key, options);
  }

  /** Runs `work` while it holds a lock, and then releases the lock. Throws `lock_lost` if the lock has expired. */
  async withLock<T>(key: Key, options: LockOptions, work: (lock: Lock) => T | Promise<T>): Promise<T> {
    checkOptions("withLock", options, LOCK);
    const lock = await this.lock(key, checked(options));
    let result: T;
    try {
      result = await work(lock);
    } catch (error) {
      await lock.release().catch(() => {}); // The error of `work` matters more, and the lock expires by itself.
      throw error;
    }
    await lock.release();
    return result;
  }

  /** The keys that begin with `prefix` and have a value, in the order of their bytes. */
  async *keys(prefix: Key = "", options: CallOptions = {}): AsyncGenerator<Key, void, undefined> {
    checkOptions("keys", options, CALL);
    for await (const entry of this.#list(prefix, false, options)) yield keyIn(entry.key);
  }

  /** The records whose keys begin with `prefix`. */
  async *records<T = any>(
    prefix: Key = "",
    options: CallOptions = {},
  ): AsyncGenerator<Found<T> & { key: Key }, void, undefined> {
    checkOptions("records", options, CALL);
    for await (const entry of this.#list(prefix, true, options)) yield { key: keyIn(entry.key), ...listed(entry) };
  }

  /** Fetches page after page. Each has its own deadline. */
  async *#list(prefix: Key, values: boolean, options: CallOptions): AsyncGenerator<any, void, undefined> {
    let after: string | undefined;
    do {
      const query = { prefix: encoded(prefix), values, after };
      const page = jsonIn(await this.#nodes.call({ method: "GET", path: "/v1/", query }, options));
      yield* page.keys;
      after = page.next && encoded(keyIn(page.next));
    } while (after);
  }

  async #write(
    request: Omit<Request, "path">,
    key: Key,
    options: ChangeOptions & Conditions & FixedExpiry,
  ): Promise<Answer> {
    if (options.ifMatch === NO_TAG)
      throw new TypeError("A listed record has no etag: `read` the key, or pass its clock");
    const headers = {
      ...request.headers,
      "x-quorate-clock": options.clock,
      "if-match": options.ifMatch || undefined,
      "if-none-match": options.ifMatch === "" ? "*" : undefined,
      // The same for every attempt, so that the write is done once.
      "idempotency-key": randomId(),
    };
    const path = `/${request.method === "PATCH" ? "v1" : "kv"}/${pathOf(key)}`;
    const ttl = options.ttl === null ? "none" : options.ttl;
    const query = { ttl, expires: options.expires ?? undefined };
    try {
      return await this.#nodes.call({ ...request, headers, path, query }, options);
    } catch (error) {
      if (!(error instanceof QuorateError) || error.code !== "condition_failed" || error.outcome !== "unknown")
        throw error;
      // A caller that starts again after a failed condition would apply its change twice.
      const message = `The retry was refused, but an earlier attempt may have been applied: ${error.message}`;
      throw new QuorateError(message, { ...error, code: "retry_refused" });
    }
  }

  /** Runs the updates of one key one after the other, so that a client is not in conflict with itself. */
  async #inTurn<T>(name: string, options: CallOptions & { deadline: number }, work: () => Promise<T>): Promise<T> {
    const before = this.#updates.get(name);
    const mine = before ? wait(options.deadline, options.signal, before).then(work) : work();
    const turn = Promise.allSettled([before, mine]).then(() => {});
    this.#updates.set(name, turn);
    try {
      return await mine;
    } finally {
      if (this.#updates.get(name) === turn) this.#updates.delete(name);
    }
  }
}

/** Turns the error for an absent key into an empty record, and throws any other error again. */
function absent(error: unknown): Found {
  if (error instanceof QuorateError && error.code === "not_found") return error.found!;
  throw error;
}

/** Whether a write found a value. */
async function existed(write: Promise<Answer>): Promise<boolean> {
  try {
    await write;
    return true;
  } catch (error) {
    absent(error);
    return false;
  }
}
