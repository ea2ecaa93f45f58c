import { EventEmitter } from "node:events";
import type { KeyvStoreAdapter, StoredData } from "keyv";
import { newest, type Client } from "./index.js";

/** A store for `keyv`: `new Keyv({ store: new KeyvStore(client) })`. Of two values set at the same moment the newer one counts. */
export class KeyvStore extends EventEmitter implements KeyvStoreAdapter {
  /** Keyv 5 looks for a `url`, and offers `iterator` only if the `dialect` is that of one of its own stores. */
  readonly opts: { prefix: string; url: string; dialect: string };
  readonly #client: Client;
  #namespace?: string;
  /** The key prefixes of all instances of Keyv that share this store. */
  readonly #keyPrefixes = new Set<string>();

  /** Records begin with `prefix`. */
  constructor(client: Client, { prefix = "keyv/" } = {}) {
    super();
    this.#client = client;
    this.opts = { prefix, url: "", dialect: "etcd" };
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
    await this.#client.put(place, newest.dump(undefined, value), { ttl: ttl ? Math.ceil(ttl / 1000) : undefined });
    if (earlier) await this.#client.delete(earlier);
    return true;
  }

  async delete(key: string): Promise<boolean> {
    return (await Promise.all(this.#places(key).map((place) => this.#client.delete(place)))).includes(true);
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

/** What Keyv puts before the keys of a namespace. */
function prefixOf(namespace: string | undefined): string {
  return namespace ? `${namespace}:` : "";
}
