import { errorIn, isResult, QuorateError, type Answer } from "./answers.js";

export interface ClientOptions {
  /** A client token, as `quorate token new` makes it. */
  token?: string;
  /** Milliseconds for a call with all its retries, 10000 by default. */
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
  method: "GET" | "PUT" | "PATCH" | "DELETE";
  path: string;
  /** Percent-encoded where needed. */
  query?: Record<string, string | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: RequestInit["body"];
  /** The request must not be repeated after an attempt that may have been applied. */
  once?: boolean;
}

/** Milliseconds that one attempt may take. */
interface Limits {
  /** Until the answer begins. */
  head: number;
  /** Until the answer ends. */
  whole: number;
}

interface Endpoint {
  url: string;
  restsUntil: number;
}

/** How long a read waits for an answer before it asks another node. The time doubles with each attempt. */
const PATIENCE_MS = 1500;

/** How long a node is skipped after a failure, if other nodes answer. */
const REST_MS = 15_000;

/** The codes with which Node.js reports that it got no connection. */
const NOT_CONNECTED = ["ECONNREFUSED", "UND_ERR_CONNECT_TIMEOUT"];

/** The endpoints of a client. Sends each request to a node that answers. */
export class Nodes {
  readonly #nodes: Endpoint[];
  readonly #options: ClientOptions;
  /** The node that answered last. */
  #latest?: Endpoint;

  constructor(endpoints: string[], options: ClientOptions) {
    if (!endpoints.length) throw new TypeError("At least one endpoint is required, such as http://127.0.0.1:8080");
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
    // `fetch` follows a 303 with a GET, whose answer would look like that of a change.
    const redirect = request.method === "PATCH" ? "manual" : "follow";
    const init: RequestInit = { method: request.method, headers, body: request.body, redirect };

    const left = () => Math.max(0, Math.floor(until - performance.now()));
    let failure: QuorateError | undefined;
    let outcome: QuorateError["outcome"] = "not_applied";
    for (let tries = 0; ; tries++) {
      if (!left() || options.signal?.aborted) throw ended(options.signal, outcome, failure);
      const node = this.#choose(request);
      const answer = await this.#ask(node.url + path, init, limitsOf(request, tries, left()), options.signal);
      if (!(answer instanceof QuorateError)) {
        this.#answered(node);
        return answer;
      }
      if (answer.outcome === "unknown") outcome = "unknown";
      if (![0, 502, 503, 504].includes(answer.status)) {
        this.#answered(node);
        // An earlier attempt may be stored on a node that this answer has not heard from.
        throw new QuorateError(answer.message, { ...answer, outcome });
      }
      // An earlier failure tells more than an attempt that the deadline cut short.
      if (!failure || left()) failure = answer;
      node.restsUntil = performance.now() + REST_MS;
      if (request.once && outcome === "unknown" && !options.signal?.aborted) throw answer;
      if (this.#nodes.every(({ restsUntil }) => restsUntil > performance.now())) {
        const pause = Math.min(1000, 50 * 2 ** tries) * (0.5 + Math.random());
        await wait(Math.min(pause, left()), options.signal);
      }
    }
  }

  #answered(node: Endpoint): void {
    node.restsUntil = 0;
    this.#latest = node;
  }

  /** Returns a random node that did not fail recently. If all failed, returns the one with the oldest failure. */
  #choose({ once }: Request): Endpoint {
    // A request that is sent only once fails at a silent node, so it goes where the last answer came from.
    if (once && this.#latest?.restsUntil === 0) return this.#latest;
    const now = performance.now();
    const awake = this.#nodes.filter((node) => node.restsUntil <= now);
    const node =
      awake[Math.floor(Math.random() * awake.length)] ??
      this.#nodes.reduce((a, b) => (b.restsUntil < a.restsUntil ? b : a));
    // After the pause, a single call tests whether the node works again.
    if (node.restsUntil) node.restsUntil = now + REST_MS;
    return node;
  }

  async #ask(url: string, init: RequestInit, limits: Limits, signal?: AbortSignal): Promise<Answer | QuorateError> {
    const began = performance.now();
    const controller = new AbortController();
    const stop = () => controller.abort();
    const timers = [setTimeout(stop, limits.head), setTimeout(stop, limits.whole)];
    signal?.addEventListener("abort", stop);
    try {
      const send = this.#options.fetch ?? fetch;
      const response = await send(url, { ...init, cache: "no-store", signal: controller.signal });
      clearTimeout(timers[0]);
      const answer = { status: response.status, headers: response.headers, bytes: await response.arrayBuffer() };
      return isResult(init.method!, answer) ? answer : errorIn(answer);
    } catch (cause: any) {
      const { code, message, syscall } = cause?.cause ?? cause;
      const waited = Math.round(performance.now() - began);
      const reason = controller.signal.aborted ? `timed out after ${waited} ms` : code || message;
      const isUnsent = NOT_CONNECTED.includes(code) || ["connect", "getaddrinfo"].includes(syscall);
      const outcome = isUnsent || init.method === "GET" ? "not_applied" : "unknown";
      return new QuorateError(`No answer from ${new URL(url).origin}: ${reason}`, {
        code: "no_answer",
        outcome,
        status: 0,
        cause,
      });
    } finally {
      timers.forEach(clearTimeout);
      signal?.removeEventListener("abort", stop);
    }
  }
}

/** An attempt leaves half of the remaining time to further ones, if there can be any. */
function limitsOf({ method, once }: Request, tries: number, left: number): Limits {
  const whole = once || left <= 1000 ? left : left / 2;
  const isShort = method === "GET" || (method === "PATCH" && !once);
  return { head: isShort ? Math.min(PATIENCE_MS * 2 ** tries, whole) : whole, whole };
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
