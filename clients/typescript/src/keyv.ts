import { EventEmitter } from "node:events";
import type { KeyvStoreAdapter, StoredData } from "keyv";
import { newest, type Client } from "./index.js";
import { checkOptions } from "./options.js";

/** A store for `keyv`: `new Keyv({ store: new KeyvStore(client) })`. Of two values set at the same moment the newer one counts. */
export class KeyvStore extends EventEmitter implements KeyvStoreAdapter {
  /** Keyv 5 looks for a `url`, and offers `iterator` only if the `dialect` is that of one of its own stores. */
  readonly opts: { prefix: string; url: string; dialect: string };
  readonly #client: Client;
  #namespace?: string;
  /** The key prefixes of all instances of Keyv that share this store. */
  readonly #keyPrefixes = new Set<string>();
  /** Whether Keyv is of version 6 or later. */
  #wantsEachResult = false;

  /** Records begin with `prefix`. */
  constructor(client: Client, options: { prefix?: string } = {}) {
    super();
    checkOptions("KeyvStore", options, ["prefix"]);
    const { prefix = "keyv/" } = options;
    this.#client = client;
    this.opts = { prefix, url: "", dialect: "etcd" };
  }

  /** Keyv asks for this from version 6 on. */
  get capabilities(): undefined {
    this.#wantsEachResult = true;
    return undefined;
  }

  get namespace(): string | undefined {
    return this.#namespace;
  }

  set namespace(namespace: string | undefined) {
    this.#namespace = namespace;
    this.#keyPrefixes.add(prefixOf(namespace));
  }

  async get<T>(key: string): Promise<StoredData<T> | undefined> {
    for (const place of this.#places(key)) {
      const value = await this.#client.get(place, newest);
      if (value !== undefined) return value;
    }
  }

  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const [place, earlier] = this.#places(key);
    await this.#client.put(place, newest.dump(undefined, value), expiry(ttl));
    if (earlier) await this.#client.delete(earlier);
    return true;
  }

  async delete(key: string): Promise<boolean> {
    return (await Promise.all(this.#places(key).map((place) => this.#client.delete(place)))).includes(true);
  }

  async getMany<T>(keys: string[]): Promise<StoredData<T | undefined>[]> {
    const found = await this.#atAllPlaces(keys, (places) => this.#client.getMany(places, newest));
    return found.map((values) => values.find((value) => value !== undefined));
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((stored) => stored !== undefined && !hasExpired(stored));
  }

  // The type of Keyv 5.6 says that the result is void, but Keyv returns it.
  async setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<any> {
    const places = entries.map(({ key }) => this.#places(key));
    await this.#client.putMany(
      entries.map(({ value, ttl }, i) => [places[i]![0], newest.dump(undefined, value), expiry(ttl)]),
    );
    await this.#client.deleteMany(places.flatMap((both) => both.slice(1)));
    return entries.map(() => true);
  }

  /** Keyv 5 wants to know whether all keys had a value, and Keyv 6 whether each had. */
  async deleteMany(keys: string[]): Promise<any> {
    const deleted = await this.#atAllPlaces(keys, (places) => this.#client.deleteMany(places));
    const each = deleted.map((results) => results.includes(true));
    return this.#wantsEachResult ? each : !each.includes(false);
  }

  /** Makes one call for the places of all keys, and returns the results of each key. */
  async #atAllPlaces<T>(keys: string[], call: (places: string[]) => Promise<T[]>): Promise<T[][]> {
    const places = keys.map((key) => this.#places(key));
    const results = (await call(places.flat())).values();
    return places.map((own) => own.map(() => results.next().value as T));
  }

  async clear(): Promise<void> {
    const prefixes = [this.opts.prefix + prefixOf(this.namespace)];
    if (this.namespace) prefixes.push(this.#folder(this.namespace));
    for (const prefix of prefixes) for await (const key of this.#client.keys(prefix)) await this.#client.delete(key);
  }

  async *iterator(namespace?: string): AsyncGenerator<any, void> {
    yield* this.#entries(this.opts.prefix, prefixOf(namespace));
    if (namespace) yield* this.#entries(this.#folder(namespace), "");
  }

  async *#entries(folder: string, prefix: string): AsyncGenerator<[string, unknown], void> {
    for await (const { key, values } of this.#client.records(folder + prefix)) {
      yield [String(key).slice(folder.length), newest.load(values.reduce(newest.join))];
    }
  }

  /**
   * Where a key is stored. With `useKeyPrefix: false` Keyv leaves namespaces to the store, so such a key is in the folder
   * of its namespace. The second place is where the client stored it before version 0.3.
   */
  #places(key: string): [place: string] | [place: string, earlier: string] {
    const direct = this.opts.prefix + key;
    if (!this.namespace || [...this.#keyPrefixes].some((prefix) => key.startsWith(prefix))) return [direct];
    return [this.#folder(this.namespace) + key, direct];
  }

  /** No key with a prefix begins like this. */
  #folder(namespace: string): string {
    return `${this.opts.prefix}:${encodeURIComponent(namespace)}:`;
  }
}

function expiry(milliseconds: number | undefined): { ttl?: number } {
  return { ttl: milliseconds ? Math.ceil(milliseconds / 1000) : undefined };
}

/** Nodes keep a value for whole seconds. Keyv's own serializer ends it with the exact time. */
function hasExpired(stored: any): boolean {
  const end = typeof stored === "string" ? /"expires":([\d.]+)}$/.exec(stored)?.[1] : stored?.expires;
  return Boolean(end) && Date.now() > Number(end);
}

/** What Keyv puts before the keys of a namespace. */
function prefixOf(namespace: string | undefined): string {
  return namespace ? `${namespace}:` : "";
}
