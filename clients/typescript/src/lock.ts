/** A lock on a strong key, with a lifetime and a fencing number. */

import { jsonIn, QuorateError, refusal, type Answer } from "./answers.js";
import { pathOf, type Key } from "./keys.js";
import { randomId } from "./merges.js";
import { wait, type Nodes, type Request } from "./nodes.js";

export interface LockOptions {
  /** Seconds until the lock expires, unless it is renewed. */
  ttl: number;
  /** Milliseconds to wait for the lock. Without it there is no limit. */
  timeout?: number;
  /** The strong counter that gives the fencing numbers. By default it is the lock's key followed by `/fence`. */
  fenceKey?: Key;
  /** Milliseconds for each request with all its retries. */
  deadline?: number;
  /** Ends the wait for the lock. It has no effect once the lock is acquired. */
  signal?: AbortSignal;
}

/** The pause between two attempts to acquire a lock. It doubles with each attempt. */
const SHORTEST_PAUSE_MS = 20;
const LONGEST_PAUSE_MS = 250;

/**
 * A lock that was acquired. Each of its requests is safe to send again.
 *
 * The client creates the key, draws a number, and then renews the key on the condition that it is unchanged. A
 * successful renewal proves that the number was drawn under the lock, so the numbers rise in the order of the holders.
 */
export class Lock {
  readonly #nodes: Nodes;
  readonly #path: string;
  readonly #fencePath: string;
  readonly #options: LockOptions;
  /** Two clients with the same value would both hold the lock, so it avoids `Math.random` where it can. */
  readonly #owner = globalThis.crypto?.getRandomValues(new Uint32Array(4)).join("-") ?? randomId() + randomId();
  readonly #releaseId = randomId();
  #etag = "";
  #fence = 0;
  #heldUntil = 0;
  #release: "open" | "may_be_done" | "done" = "open";

  private constructor(nodes: Nodes, key: Key, options: LockOptions) {
    if (typeof options?.ttl !== "number") throw new TypeError("A lock needs a `ttl` in seconds, such as { ttl: 30 }");
    this.#nodes = nodes;
    this.#path = pathOf(key);
    this.#fencePath = options.fenceKey === undefined ? `${this.#path}%2Ffence` : pathOf(options.fenceKey);
    if (this.#fencePath === this.#path) throw new TypeError("`fenceKey` must differ from the key of the lock");
    this.#options = { ...options };
  }

  /** Use `Client.lock`. */
  static async acquire(nodes: Nodes, key: Key, options: LockOptions): Promise<Lock> {
    const lock = new Lock(nodes, key, options);
    const until = performance.now() + (options.timeout ?? Infinity);
    for (let tries = 0; !(await lock.#attempt(options.signal)); tries++) {
      const left = until - performance.now();
      if (left <= 0) throw refusal("lock_busy", `The lock ${lock.#path} was not free within the timeout`);
      const pause = Math.min(SHORTEST_PAUSE_MS * 2 ** tries, LONGEST_PAUSE_MS) * (1 - Math.random() / 2);
      await wait(Math.min(pause, left), options.signal);
    }
    return lock;
  }

  /** The fencing number. It is higher than that of every client that has held the lock before. */
  get fence(): number {
    return this.#fence;
  }

  /** Starts the lifetime again. Throws `lock_lost` if the lock has expired. */
  async renew(): Promise<void> {
    const { ttl } = this.#options;
    const began = performance.now();
    const headers = { "if-match": this.#etag };
    try {
      await this.#send({ method: "PATCH", path: `/v1/${this.#path}`, query: { ttl }, headers, body: "{}" });
    } catch (error) {
      throw hasCode(error, "condition_failed") ? this.#lost() : error;
    }
    this.#heldUntil = began + 1000 * ttl;
  }

  /** Frees the lock. Throws `lock_lost` if it has expired. After a successful release, another one does nothing. */
  async release(): Promise<void> {
    if (this.#release === "done") return;
    const headers = { "if-match": this.#etag, "idempotency-key": this.#releaseId };
    const wasHeld = performance.now() < this.#heldUntil;
    try {
      await this.#send({ method: "DELETE", path: `/kv/${this.#path}`, headers });
    } catch (error) {
      if (wasHeld && error instanceof QuorateError && error.outcome === "unknown") this.#release = "may_be_done";
      if (!hasCode(error, "condition_failed")) throw error;
      if (this.#release === "open") throw this.#lost();
    }
    this.#release = "done";
  }

  /** Tries to acquire the lock, and returns whether it has succeeded. */
  async #attempt(signal?: AbortSignal): Promise<boolean> {
    if (!(await this.#create(signal))) return false;
    try {
      this.#fence = await this.#draw();
      await this.renew();
      return true;
    } catch (error) {
      if (hasCode(error, "lock_lost")) return false;
      // During an outage a release would fail too, and take another deadline.
      if (!hasCode(error, "deadline_exceeded")) await this.release().catch(() => {});
      throw error;
    }
  }

  /**
   * Creates the key, and returns whether it now has the value of this lock.
   *
   * The request has no `Idempotency-Key`, so each attempt writes a value with another etag. A delayed attempt
   * therefore cannot make a lock that has expired look unchanged.
   */
  async #create(signal?: AbortSignal): Promise<boolean> {
    const query = { ttl: this.#options.ttl };
    const headers = { "if-none-match": "*" };
    const body = JSON.stringify(this.#owner);
    try {
      const answer = await this.#send({ method: "PUT", path: `/kv/${this.#path}`, query, headers, body }, signal);
      this.#etag = answer.headers.get("etag")!;
    } catch (error) {
      if (!hasCode(error, "condition_failed")) throw error;
      const { values, etag } = (error as QuorateError).found!;
      if (values.length !== 1 || values[0] !== this.#owner) return false;
      this.#etag = etag; // of an attempt whose answer was lost
    }
    return true;
  }

  /** Draws a fencing number. An attempt whose answer is lost only skips a number. */
  async #draw(): Promise<number> {
    const path = `/v1/${this.#fencePath}`;
    const answer = await this.#send({ method: "PATCH", path, query: { ttl: "none" }, body: '{"add":1}' });
    const { value, expires } = jsonIn(answer);
    const counter = `the fencing counter ${this.#fencePath}`;
    if (!value) throw refusal("forbidden", `The token needs the grant \`read\` for ${counter}`);
    if (expires?.some(Boolean)) {
      const advice = "pass a `fenceKey` for which no rule has a maximum";
      throw refusal("fence_expires", `An expiry rule would reset ${counter}: ${advice}`);
    }
    const fence = Math.max(...value.map(Number));
    if (!Number.isSafeInteger(fence)) throw refusal("overflow", `The value of ${counter} is beyond 2^53`);
    return fence;
  }

  #lost(): QuorateError {
    return refusal("lock_lost", `The lock ${this.#path} is no longer held`);
  }

  #send(request: Request, signal?: AbortSignal): Promise<Answer> {
    const query = { ...request.query, mode: "strong" };
    const headers = { ...request.headers, "content-type": request.body ? "application/json" : undefined };
    // No site shares a strong key, so the client's `sites` does not apply.
    return this.#nodes.call({ ...request, query, headers }, { deadline: this.#options.deadline, signal, sites: 1 });
  }
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof QuorateError && error.code === code;
}
