import type { Found } from "./answers.js";
import { encoded, type Key } from "./keys.js";
import { mergedValue, type Merge, type MergeFunction } from "./merges.js";
import { ended } from "./nodes.js";
import type { WatchEvent } from "./watch.js";

/** A local copy of the keys with a prefix, which a watch keeps current. `Client.mirror` makes one. */
export class Mirror<T = any> {
  readonly #records = new Map<string, [Key, Found<T>]>();
  /** The changes since a reset. They are applied together. */
  readonly #pending = new Map<string, [Key, Found<T>] | undefined>();
  /** Counts the states of the records. The first is 1. */
  #version = 0;
  #state: "loading" | "current" | "ended" = "loading";
  #error?: Error;
  readonly #waiting = new Set<() => void>();
  readonly #controller = new AbortController();
  readonly #done: Promise<void>;

  private constructor(watch: (signal: AbortSignal) => AsyncIterable<WatchEvent<T>>, signal?: AbortSignal) {
    const stop = () => this.#controller.abort();
    signal?.addEventListener("abort", stop);
    if (signal?.aborted) stop();
    this.#done = this.#follow(watch(this.#controller.signal)).then(() => signal?.removeEventListener("abort", stop));
  }

  /** Returns a mirror once it has all keys. */
  static async open<T>(
    watch: (signal: AbortSignal) => AsyncIterable<WatchEvent<T>>,
    signal?: AbortSignal,
  ): Promise<Mirror<T>> {
    const mirror = new Mirror(watch, signal);
    if (!(await mirror.#changed(0))) throw ended(signal, "not_applied");
    return mirror;
  }

  /** False while the mirror reconnects, and after it has ended. It then shows the last state that it had. */
  get isCurrent(): boolean {
    return this.#state === "current";
  }

  /** Why it is not current. If the mirror has given up, as for a revoked token, every read throws this error. */
  get error(): Error | undefined {
    return this.#error;
  }

  /** Returns the value of a key as `Client.get` does, without a request. Do not change the value in place. */
  get<V>(key: Key, merge: Merge<V>): V;
  get(key: Key, merge?: MergeFunction<T>): T | undefined;
  get(key: Key, merge?: Merge<any> | MergeFunction<any>) {
    const [, found] = this.#checked().get(encoded(key)) ?? [];
    return mergedValue(found ?? { values: [], clock: "", etag: "", expires: [] }, merge);
  }

  has(key: Key): boolean {
    return this.#checked().has(encoded(key));
  }

  get size(): number {
    return this.#checked().size;
  }

  /** Returns the records of all keys. Later changes do not affect the result. */
  records(): Map<Key, Found<T>> {
    return new Map(this.#checked().values());
  }

  /** Yields `records()` now and after each change, until the mirror is closed. A slow loop skips states. */
  async *snapshots(): AsyncGenerator<Map<Key, Found<T>>, void, undefined> {
    for (let seen = 0; await this.#changed(seen); ) {
      seen = this.#version;
      yield this.records();
    }
  }

  /** Stops following the prefix. */
  close(): Promise<void> {
    this.#controller.abort();
    return this.#done;
  }

  #checked(): Map<string, [Key, Found<T>]> {
    if (this.#state === "ended" && this.#error) throw this.#error;
    return this.#records;
  }

  /** Waits for a later version. Returns false if the mirror is closed. */
  async #changed(seen: number): Promise<boolean> {
    while (this.#state !== "ended" && this.#version === seen)
      await new Promise<void>((wake) => this.#waiting.add(wake));
    this.#checked();
    return this.#state !== "ended";
  }

  async #follow(events: AsyncIterable<WatchEvent<T>>): Promise<void> {
    try {
      for await (const event of events) this.#apply(event);
      this.#error = undefined;
    } catch (error) {
      this.#error = error as Error;
    }
    this.#state = "ended";
    this.#wake();
  }

  #apply(event: WatchEvent<T>): void {
    if (event.type === "ready") [this.#state, this.#error] = ["current", undefined];
    else if (event.type === "reset") [this.#state, this.#error] = ["loading", event.error];
    else this.#pending.set(encoded(event.key), event.type === "put" ? [event.key, event.found] : undefined);
    if (!this.isCurrent) return;
    let isNew = !this.#version;
    for (const [name, record] of this.#pending) {
      isNew ||= stateOf(record?.[1]) !== stateOf(this.#records.get(name)?.[1]);
      if (record) this.#records.set(name, record);
      else this.#records.delete(name);
    }
    this.#pending.clear();
    if (!isNew) return;
    this.#version++;
    this.#wake();
  }

  #wake(): void {
    for (const wake of this.#waiting) wake();
    this.#waiting.clear();
  }
}

/** A write changes the clock. One of several values that expires changes only the list of expiry times. */
function stateOf(found?: Found): string {
  return JSON.stringify([found?.clock, found?.expires]);
}
