import { errorIn, isResult, QuorateError, type Answer } from "./answers.js";

export interface ClientOptions {
  /** A client token, as `quorate token new` makes it. */
  token?: string;
  /** Milliseconds for a call with all its retries, 10000 by default. Each attempt gets half of the remaining time. */
  deadline?: number;
  /** Sends the requests, for example `httpsFetch` of `quorate/https`. */
  fetch?: typeof globalThis.fetch;
}

export interface CallOptions {
  /** Milliseconds for this call with all its retries. */
  deadline?: number;
  signal?: AbortSignal;
  /** How many replicas must answer. */
  quorum?: number;
  /** Counts only owners of the key, not the nodes that stand in for them. */
  strict?: boolean;
}

export interface Request {
  method: "GET" | "PUT" | "DELETE";
  path: string;
  /** Percent-encoded where needed. */
  query?: Record<string, string | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: RequestInit["body"];
}

/** How long a node is skipped after a failure, if other nodes answer. */
const REST_MS = 10_000;

/** The endpoints of a client. Sends each request to a node that answers. */
export class Nodes {
  readonly #nodes: { url: string; restsUntil: number }[];
  readonly #options: ClientOptions;

  constructor(endpoints: string[], options: ClientOptions) {
    if (!endpoints.length) throw new TypeError("At least one endpoint is needed");
    this.#options = options;
    this.#nodes = endpoints.map((url) => {
      if (!/^https?:\/\//.test(url)) throw new TypeError(`The endpoint "${url}" must begin with http:// or https://`);
      return { url: url.replace(/\/+$/, ""), restsUntil: 0 };
    });
  }

  /** The time at which a call that starts now must end. */
  deadline(options: CallOptions): number {
    return performance.now() + (options.deadline ?? this.#options.deadline ?? 10_000);
  }

  /** Sends a request to one node after the other, until one of them gives a final answer or the deadline passes. */
  async call(request: Request, options: CallOptions): Promise<Answer> {
    const until = this.deadline(options);
    const path = request.path + queryOf({ ...request.query, quorum: options.quorum, mode: options.strict && "strict" });
    const headers = new Headers();
    if (this.#options.token) headers.set("authorization", `Bearer ${this.#options.token}`);
    for (const [name, value] of Object.entries(request.headers ?? {}))
      if (value !== undefined) headers.set(name, value);
    const init = { method: request.method, headers, body: request.body };

    const left = () => Math.max(0, Math.floor(until - performance.now()));
    let failure: QuorateError | undefined;
    let outcome: QuorateError["outcome"] = "not_applied";
    for (let tries = 0; ; tries++) {
      if (!left() || options.signal?.aborted) throw ended(options.signal, outcome, failure);
      const node = this.#choose();
      const answer = await this.#ask(node.url + path, init, left() > 1000 ? left() / 2 : left(), options.signal);
      if (!(answer instanceof QuorateError)) {
        node.restsUntil = 0;
        return answer;
      }
      if (answer.outcome === "unknown") outcome = "unknown";
      if (![0, 502, 503, 504].includes(answer.status)) {
        node.restsUntil = 0;
        // An earlier attempt may be stored on a node that this answer has not heard from.
        throw new QuorateError(answer.message, { ...answer, outcome });
      }
      // An earlier failure tells more than an attempt that the deadline cut short.
      if (!failure || left()) failure = answer;
      node.restsUntil = performance.now() + REST_MS;
      if (this.#nodes.every(({ restsUntil }) => restsUntil > performance.now())) {
        const pause = Math.min(1000, 50 * 2 ** tries) * (0.5 + Math.random());
        await wait(Math.min(pause, left()), options.signal);
      }
    }
  }

  /** Returns a random node that did not fail recently. If all failed, returns the one with the oldest failure. */
  #choose() {
    const now = performance.now();
    const awake = this.#nodes.filter((node) => node.restsUntil <= now);
    const node =
      awake[Math.floor(Math.random() * awake.length)] ??
      this.#nodes.reduce((a, b) => (b.restsUntil < a.restsUntil ? b : a));
    // After the pause, a single call tests whether the node works again.
    if (node.restsUntil) node.restsUntil = now + REST_MS;
    return node;
  }

  async #ask(url: string, init: RequestInit, ms: number, signal?: AbortSignal): Promise<Answer | QuorateError> {
    const controller = new AbortController();
    const stop = () => controller.abort();
    const timer = setTimeout(stop, ms);
    signal?.addEventListener("abort", stop);
    try {
      const send = this.#options.fetch ?? fetch;
      const response = await send(url, { ...init, cache: "no-store", signal: controller.signal });
      const answer = { status: response.status, headers: response.headers, bytes: await response.arrayBuffer() };
      return isResult(init.method!, answer) ? answer : errorIn(answer);
    } catch (cause: any) {
      const { code, message } = cause?.cause ?? cause;
      const reason = controller.signal.aborted ? `nothing within ${Math.round(ms)} ms` : code || message;
      const outcome = code === "ECONNREFUSED" || init.method === "GET" ? "not_applied" : "unknown";
      return new QuorateError(`No answer from ${new URL(url).origin}: ${reason}`, {
        code: "no_answer",
        outcome,
        status: 0,
        cause,
      });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", stop);
    }
  }
}

/** Waits for `ms` milliseconds. Ends early when `signal` aborts or `done` resolves. */
export function wait(ms: number, signal?: AbortSignal, done?: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, ms);
    signal?.addEventListener("abort", end);
    if (signal?.aborted) end();
    void done?.then(end);
  });
}

function queryOf(parameters: Record<string, unknown>): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== false);
  return given.length ? `?${given.map(([name, value]) => `${name}=${value}`).join("&")}` : "";
}

function ended(signal: AbortSignal | undefined, outcome: QuorateError["outcome"], last?: QuorateError): QuorateError {
  const [code, what] = signal?.aborted
    ? ["aborted", "The call was aborted"]
    : ["deadline_exceeded", "The deadline has passed"];
  const message = last ? `${what}. Last failure: ${last.message}` : what;
  return new QuorateError(message, { code, outcome, status: last?.status ?? 0, cause: signal?.reason ?? last });
}
