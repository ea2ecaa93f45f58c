/** Watching a prefix: one sequence of events from one connection after the other. */

import { errorIn, listed, QuorateError, type Found } from "./answers.js";
import { encoded, keyIn, type Key } from "./keys.js";
import { answerOf, ended, LONG_PATIENCE_MS, noAnswer, wait } from "./nodes.js";
import type { CallOptions, Endpoint, Nodes, Request } from "./nodes.js";
import { fromJson } from "./values.js";

/** What a watch reports. States in between may be skipped, and one may come twice. */
export type WatchEvent<T = any> =
  /** The key has these values. A watch begins with one for each key. */
  | { type: "put"; key: Key; found: Found<T> }
  /** The key was deleted, or has expired. */
  | { type: "delete"; key: Key }
  /** The events so far give the current state of the prefix. */
  | { type: "ready" }
  /**
   * Changes may have been missed. A `put` for each key follows, a `delete` for each that is gone, and `ready`. `error`
   * says why the connection was lost, if it was.
   */
  | { type: "reset"; error?: QuorateError };

/** After so long without a byte a connection counts as dead. A node sends one at least every ten seconds. */
const SILENCE_MS = 30_000;

/** The time before the next connection. It doubles with each failure. */
const SHORTEST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 2000;

export async function* watch(
  nodes: Nodes,
  prefix: Key,
  options: CallOptions,
): AsyncGenerator<WatchEvent, void, undefined> {
  const request: Request = { method: "GET", path: "/v1/", query: { prefix: encoded(prefix), watch: true } };
  const [until, state] = [nodes.deadline(options), new State()];
  for (let failures = 1; !options.signal?.aborted; failures++) {
    const node = nodes.choose(request);
    try {
      for await (const [name, data] of stream(nodes, node, request, options)) {
        if (name === "ready") {
          nodes.answered(node);
          failures = 1;
        }
        for (const event of state.events(name, data)) {
          if (options.signal?.aborted) return;
          yield event;
        }
      }
    } catch (error) {
      if (options.signal?.aborted) return;
      if (!(error instanceof QuorateError) || isFinal(error)) throw error;
      nodes.failed(node);
      // A wrong address must not look like a prefix in which nothing happens.
      if (!state.wasCurrent && failures >= nodes.count && performance.now() > until)
        throw ended(undefined, "not_applied", error);
      yield* state.reset(error);
    }
    // It is random, so that the watchers of a node do not all come at once.
    const pause = Math.min(SHORTEST_PAUSE_MS * 2 ** failures, LONGEST_PAUSE_MS) * (0.5 + Math.random() / 2);
    await wait(pause, options.signal);
  }
}

function isFinal({ status }: QuorateError): boolean {
  return status === 501 || (status < 500 && ![0, 408, 429].includes(status));
}

/** What the events so far have said. */
class State {
  wasCurrent = false;
  #isCurrent = false;
  /** The keys whose last event was a `put`. */
  readonly #known = new Map<string, Key>();
  /** Those of them that have not come again since the last reset. */
  #unconfirmed = new Set<string>();

  /** The events for one of a node. */
  events(name: string, data: any): WatchEvent[] {
    // For a revoked token too: the next node's status decides.
    if (name === "error") throw new QuorateError(data.message, { code: data.code, outcome: "not_applied", status: 0 });
    if (name === "reset") return this.reset();
    if (name === "delete") return this.#delete(encoded(keyIn(data.key)));
    if (name === "ready") {
      this.#isCurrent = this.wasCurrent = true;
      return [...[...this.#unconfirmed].flatMap((name) => this.#delete(name)), { type: "ready" }];
    }
    if (name !== "put") return [];
    const key = keyIn(data.key);
    this.#known.set(encoded(key), key);
    this.#unconfirmed.delete(encoded(key));
    return [{ type: "put", key, found: listed(data) }];
  }

  reset(error?: QuorateError): WatchEvent[] {
    const wasCurrent = this.#isCurrent;
    this.#isCurrent = false;
    this.#unconfirmed = new Set(this.#known.keys());
    return wasCurrent ? [{ type: "reset", error }] : [];
  }

  #delete(name: string): WatchEvent[] {
    const key = this.#known.get(name);
    this.#known.delete(name);
    return key ? [{ type: "delete", key }] : [];
  }
}

/** The server-sent events of one connection. It ends with a `QuorateError`. */
async function* stream(
  nodes: Nodes,
  node: Endpoint,
  request: Request,
  options: CallOptions,
): AsyncGenerator<[string, any]> {
  const controller = new AbortController();
  const stop = () => controller.abort();
  /** The time runs only while the node is awaited, not while the caller works on an event. */
  const within = async <T>(milliseconds: number, work: Promise<T>): Promise<T> => {
    const timer = setTimeout(stop, milliseconds);
    try {
      return await work;
    } catch (cause) {
      throw noAnswer(node, request, cause, controller.signal.aborted ? milliseconds : undefined);
    } finally {
      clearTimeout(timer);
    }
  };
  options.signal?.addEventListener("abort", stop);
  try {
    const response = await within(LONG_PATIENCE_MS, nodes.send(node, request, options, controller.signal));
    if (response.status !== 200 || !response.headers.get("content-type")?.startsWith("text/event-stream")) {
      throw errorIn(await within(LONG_PATIENCE_MS, answerOf(response)));
    }
    const [reader, decoder] = [response.body!.getReader(), new TextDecoder()];
    for (let rest = ""; ; ) {
      const { done, value } = await within(SILENCE_MS, reader.read());
      if (done) throw noAnswer(node, request, new Error("the stream has ended"));
      const blocks = (rest + decoder.decode(value, { stream: true })).split("\n\n");
      rest = blocks.pop()!;
      for (const lines of blocks.map((block) => block.split("\n"))) {
        const field = (name: string) => lines.find((line) => line.startsWith(name))?.slice(name.length);
        const data = field("data: ");
        if (data) yield [field("event: ") ?? "", fromJson(data)];
      }
    }
  } finally {
    options.signal?.removeEventListener("abort", stop);
    stop();
  }
}
