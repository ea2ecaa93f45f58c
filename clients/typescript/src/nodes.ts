import { errorIn, isResult, QuorateError, type Answer } from "./answers.js";

export interface ClientOptions {
  /** A client token, as `quorate token new` makes it. */
  token?: string;
  /** Milliseconds for a call with all its retries, 10000 by default. */
  deadline?: number;
  /** How many sites must hold each write before it returns, including this one; 1 by default. */
  sites?: number;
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
  /** How many sites must hold a write before it returns, including this one. Reads ignore it. */
  sites?: number;
}

export interface Request {
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  path: string;
  /** Percent-encoded where needed. An array repeats its parameter. */
  query?: Record<string, string | string[] | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: RequestInit["body"];
  /** The request must not be repeated after an attempt that may have been applied. */
  once?: boolean;
  /** The time until which the node may hold a read back. The deadline begins then. */
  waitsUntil?: number;
  /** For a request whose body changes between attempts. It replaces `body`. */
  attempts?: Attempts;
}

export interface Attempts {
  body(): string;
  /** Is told how each attempt has ended, and may turn an answer into an error. */
  ended(answer: Answer | QuorateError): Answer | QuorateError;
}

/** Milliseconds that one attempt may take. */
interface Limits {
  /** Until the answer begins. */
  head: number;
  /** Until the answer ends. */
  whole: number;
}

export interface Endpoint {
  url: string;
  restsUntil: number;
}

/** How long a read waits for an answer before it asks another node. The time doubles with each attempt. */
const PATIENCE_MS = 1500;

/** The same for a request with many keys, and for the start of a watch. A node answers within four seconds. */
export const LONG_PATIENCE_MS = 5000;

/** The minimum for a write that waits for other sites. A healthy node waits four seconds for them. */
const SITES_PATIENCE_MS = 6000;

/** How long a node is skipped after a failure, if other nodes answer. */
const REST_MS = 15_000;
/** No retry starts after a pause with less time left: cut short, it would make a certain outcome unknown. */
const SHORTEST_RETRY_MS = 100;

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
    const until = this.deadline(options) + 1000 * (secondsToWait(request) ?? 0);
    this.#headers(request); // An invalid header is the caller's error, not a node's.
    const left = () => Math.max(0, Math.floor(until - performance.now()));
    const least = this.#sites(request, options) ? SITES_PATIENCE_MS : 0;
    let failure: QuorateError | undefined;
    let outcome: QuorateError["outcome"] = "not_applied";
    for (let tries = 0; ; tries++) {
      if (!left() || options.signal?.aborted) throw ended(options.signal, outcome, failure);
      const node = this.choose(request);
      const got = await this.#ask(node, request, options, limitsOf(request, tries, left(), least));
      const answer = request.attempts?.ended(got) ?? got;
      if (!(answer instanceof QuorateError)) {
        this.answered(node);
        return answer;
      }
      if (answer.outcome === "unknown") outcome = "unknown";
      // Every retry of a contested write would get the same answer.
      if (!isOutage(answer) || answer.reason === "contested") {
        this.answered(node);
        // An earlier attempt may be stored on a node that this answer has not heard from.
        throw new QuorateError(answer.message, { ...answer, outcome });
      }
      // An earlier failure tells more than an attempt that the deadline cut short. A timer may fire a little early.
      if (!failure || answer.status || left() > SHORTEST_RETRY_MS) failure = answer;
      this.failed(node);
      if (request.once && outcome === "unknown" && !options.signal?.aborted) throw answer;
      if (this.#nodes.every(({ restsUntil }) => restsUntil > performance.now())) {
        const pause = Math.min(1000, 50 * 2 ** tries) * (0.5 + Math.random());
        const isLast = left() < pause + SHORTEST_RETRY_MS;
        await wait(isLast ? left() : pause, options.signal);
        if (isLast) throw ended(options.signal, outcome, failure);
      }
    }
  }

  /** Sends one request to one node. */
  send(node: Endpoint, request: Request, options: CallOptions, signal: AbortSignal): Promise<Response> {
    const { method, path, query, body, attempts } = request;
    const mode = query?.mode ?? (options.strict && "strict");
    const common = { wait: secondsToWait(request), quorum: options.quorum, mode };
    const sites = this.#sites(request, options);
    // `fetch` follows a 303 with a GET, whose answer would look like that of a change.
    const redirect = method === "PATCH" ? "manual" : "follow";
    const init = { method, headers: this.#headers(request), body: attempts?.body() ?? body, redirect, signal } as const;
    return (this.#options.fetch ?? fetch)(node.url + path + queryOf({ ...query, ...common, sites }), {
      ...init,
      cache: "no-store",
    });
  }

  /** The parameter `sites`. Reads refuse it, and the default is left out. */
  #sites({ method }: Request, { sites = this.#options.sites }: CallOptions): number | undefined {
    return method === "GET" || method === "POST" || sites === 1 ? undefined : sites;
  }

  #headers(request: Request): Headers {
    const headers = new Headers();
    if (this.#options.token) headers.set("authorization", `Bearer ${this.#options.token}`);
    for (const [name, value] of Object.entries(request.headers ?? {}))
      if (value !== undefined) headers.set(name, value);
    return headers;
  }

  get count(): number {
    return this.#nodes.length;
  }

  failed(node: Endpoint): void {
    node.restsUntil = performance.now() + REST_MS;
  }

  answered(node: Endpoint): void {
    node.restsUntil = 0;
    this.#latest = node;
  }

  /** Returns a random node that did not fail recently. If all failed, returns the one with the oldest failure. */
  choose({ once }: Request): Endpoint {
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

  async #ask(node: Endpoint, request: Request, options: CallOptions, limits: Limits): Promise<Answer | QuorateError> {
    const { signal } = options;
    const began = performance.now();
    const controller = new AbortController();
    const stop = () => controller.abort();
    const timers = [setTimeout(stop, limits.head), setTimeout(stop, limits.whole)];
    signal?.addEventListener("abort", stop);
    try {
      const response = await this.send(node, request, options, controller.signal);
      clearTimeout(timers[0]);
      const answer = await answerOf(response);
      return isResult(request, answer) ? answer : errorIn(answer);
    } catch (cause) {
      return noAnswer(node, request, cause, controller.signal.aborted ? performance.now() - began : undefined);
    } finally {
      timers.forEach(clearTimeout);
      signal?.removeEventListener("abort", stop);
    }
  }
}

export async function answerOf(response: Response): Promise<Answer> {
  return { status: response.status, headers: response.headers, bytes: await response.arrayBuffer() };
}

/** The error for a connection that failed, or that the client gave up after `waited` milliseconds. */
export function noAnswer(node: Endpoint, { method }: Request, cause: any, waited?: number): QuorateError {
  const { code, message, syscall } = cause?.cause ?? cause;
  const reason = waited === undefined ? code || message : `timed out after ${Math.round(waited)} ms`;
  const isUnsent = NOT_CONNECTED.includes(code) || ["connect", "getaddrinfo"].includes(syscall);
  const outcome = isUnsent || method === "GET" ? "not_applied" : "unknown";
  const details = { code: "no_answer", outcome, status: 0, cause } as const;
  return new QuorateError(`No answer from ${new URL(node.url).origin}: ${reason}`, details);
}

/** Whether another node may succeed. */
export function isOutage({ status }: { status: number }): boolean {
  return [0, 502, 503, 504].includes(status);
}

function secondsToWait({ waitsUntil }: Request): number | undefined {
  return waitsUntil === undefined ? undefined : Math.max(0, Math.ceil((waitsUntil - performance.now()) / 1000));
}

/** An attempt leaves half of the remaining time to further ones, if there can be any and it still gets `least`. */
function limitsOf(request: Request, tries: number, all: number, least: number): Limits {
  const { method, once, attempts } = request;
  const held = 1000 * (secondsToWait(request) ?? 0);
  const left = Math.max(0, all - held);
  const whole = once || left <= 1000 ? left : left / 2;
  const isShort = method === "GET" || method === "POST" || (method === "PATCH" && !once);
  const head = isShort ? Math.min((attempts ? LONG_PATIENCE_MS : PATIENCE_MS) * 2 ** tries, whole) : whole;
  const floor = Math.min(least, left);
  return { head: held + Math.max(head, floor), whole: held + Math.max(whole, floor) };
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
  const pairs = given.flatMap(([name, value]) => [value].flat().map((one) => `${name}=${one}`));
  return pairs.length ? `?${pairs.join("&")}` : "";
}

export function ended(
  signal: AbortSignal | undefined,
  outcome: QuorateError["outcome"],
  last?: QuorateError,
): QuorateError {
  const [code, what] = signal?.aborted
    ? ["aborted", "The call was aborted"]
    : ["deadline_exceeded", "The deadline has passed"];
  const message = last ? `${what}. Last failure: ${last.message}` : what;
  return new QuorateError(message, { code, outcome, status: last?.status ?? 0, cause: signal?.reason ?? last });
}
