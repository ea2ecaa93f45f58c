/** Calls for many keys: how they are split into requests, and which keys are sent again. */

import { jsonIn, QuorateError, type Answer } from "./answers.js";
import { pathOf, type Key } from "./keys.js";
import { randomId } from "./merges.js";
import { isOutage, type Attempts, type CallOptions, type Nodes } from "./nodes.js";

/** The limits of one request. A larger item is sent alone. */
const MOST_KEYS = 1000;
const MOST_BYTES = 2 ** 20;

type Kind = "read" | "write";

/**
 * A call for many keys has failed for some or all of them. `code` and `status` are those of the first. `outcome` is
 * that of the whole call.
 */
export class BatchError extends QuorateError {
  override readonly name = "BatchError";

  constructor(
    /** For each key its result, or a `QuorateError` with its own `outcome`. */
    readonly results: unknown[],
    outcome: QuorateError["outcome"],
  ) {
    const errors = results.filter((result) => result instanceof QuorateError);
    const { message, code, status, outcome: own } = errors[0]!;
    const first = `first at index ${results.indexOf(errors[0])}: ${message} (${code}, ${own})`;
    super(`${errors.length} of ${results.length} keys failed, ${first}`, { code, status, outcome, cause: errors[0] });
  }
}

export interface Item {
  key: Key;
  /** The JSON text that follows the key in a write. */
  fields?: string;
}

/** A key on its way. */
interface Job<T> extends Item {
  text: string;
  /** Whether an attempt may have written it. */
  mayBeDone?: boolean;
  result?: T | QuorateError;
}

/** Returns the result of each item, as `read` makes it. Of several items with the same key, the last one counts. */
export async function sendMany<T>(
  nodes: Nodes,
  kind: Kind,
  items: Item[],
  read: (result: any) => T,
  options: CallOptions,
): Promise<(T | QuorateError)[]> {
  const jobs = new Map(items.map((item): [string, Job<T>] => [pathOf(item.key), { ...item, text: textOf(item) }]));
  const open = () => [...jobs.values()].filter((job) => job.result === undefined);
  // Each key is written once, however often it is sent.
  const headers = { "content-type": "application/json", "idempotency-key": kind === "write" ? randomId() : undefined };
  const request = {
    method: kind === "write" ? "PATCH" : "POST",
    path: "/v1/",
    query: { many: kind },
    headers,
  } as const;
  for (let left = open(); left.length; left = open()) {
    const part = new Part(kind, left, read);
    try {
      await nodes.call({ ...request, attempts: part }, options);
    } catch (error) {
      if (!(error instanceof QuorateError)) throw error;
      // After an outage, the other parts would each wait for a deadline too.
      fail(isOutage(error) ? left : part.jobs, error);
    }
  }
  return items.map(({ key }) => jobs.get(pathOf(key))!.result!);
}

/** One request. Each attempt has those of its keys that have no result yet. */
class Part<T> implements Attempts {
  jobs: Job<T>[] = [];

  /** Takes as many of the jobs as fit. */
  constructor(
    readonly kind: Kind,
    jobs: Job<T>[],
    readonly read: (result: any) => T,
  ) {
    let size = 0;
    for (const job of jobs.slice(0, MOST_KEYS)) {
      size += new TextEncoder().encode(job.text).length + 1;
      if (this.jobs.length && size > MOST_BYTES) break;
      this.jobs.push(job);
    }
  }

  body(): string {
    return `{"${this.kind === "write" ? "writes" : "keys"}":[${this.jobs.map(({ text }) => text).join(",")}]}`;
  }

  ended(answer: Answer | QuorateError): Answer | QuorateError {
    const results = answer instanceof QuorateError ? this.jobs.map(() => answer) : jsonIn(answer).results;
    for (const [i, job] of this.jobs.entries())
      job.mayBeDone ||= this.kind === "write" && results[i].outcome === "unknown";
    if (answer instanceof QuorateError) return answer;
    let outage: QuorateError | undefined;
    this.jobs = this.jobs.filter((job, i) => {
      const result = results[i];
      if ([200, 201, 404].includes(result.status)) job.result = this.read(result);
      else if (isOutage(result)) outage = new QuorateError(result.message, result);
      // Such a key goes into the next part.
      else if (result.code !== "answer_too_large") fail([job], new QuorateError(result.message, result));
      return isOutage(result);
    });
    return outage ?? answer;
  }
}

/** Gives those jobs that have no result the error, each with its own outcome. */
function fail(jobs: Job<unknown>[], { message, code, status, cause }: QuorateError): void {
  for (const job of jobs) {
    job.result ??= new QuorateError(message, {
      code,
      status,
      cause,
      outcome: job.mayBeDone ? "unknown" : "not_applied",
    });
  }
}

function textOf({ key, fields }: Item): string {
  const name = JSON.stringify(typeof key === "string" ? key : { encoded: pathOf(key) });
  return fields ? `{"key":${name},${fields}}` : name;
}

/** The keys, unless a single one stands in their place. */
export function several(keys: Iterable<Key>): Key[] {
  if (typeof keys === "string" || ArrayBuffer.isView(keys))
    throw new TypeError("`keys` must be an array of keys: write [key]");
  return [...keys];
}

/** Returns the results if no key has failed, and otherwise throws a `BatchError`. */
export function complete<T>(results: (T | QuorateError)[], kind: Kind): T[] {
  if (!results.some((result) => result instanceof QuorateError)) return results as T[];
  const isUnchanged = results.every((result) => result instanceof QuorateError && result.outcome === "not_applied");
  throw new BatchError(results, kind === "read" || isUnchanged ? "not_applied" : "unknown");
}
