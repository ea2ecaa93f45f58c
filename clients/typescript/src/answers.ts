import { sumOf } from "./changes.js";
import type { Request } from "./nodes.js";
import { decode, fromJson, fromStored } from "./values.js";

/** The kinds of values that the server changes and merges. */
export type ValueType = "counter" | "set" | "map" | "sorted_set" | "list" | "stream";

/** What a key holds. */
export interface Found<T = any> {
  /** Usually one. None if the key is absent, several after concurrent writes. */
  values: T[];
  /** Says which writes this shows. A `put` with it replaces exactly these. */
  clock: string;
  /** Names the values, for `ifMatch`. Empty if there are none. A record of a list has none: `read` it. */
  etag: string;
  /** When each value expires; null for one that stays. */
  expires: (Date | null)[];
  /** Absent for plain values, and in a conflict. */
  type?: ValueType;
  /** Set if a list or a watch has left `values` empty, since the key has over 100 000 entries or 8 MiB. */
  huge?: true;
}

interface Details {
  code: string;
  outcome: "not_applied" | "unknown";
  status: number;
  found?: Found;
  reason?: string;
  cause?: unknown;
}

/** Every failure of a call. */
export class QuorateError extends Error {
  override readonly name: string = "QuorateError";
  /**
   * For programs: a code of the server, `aborted`, `conflict`, `deadline_exceeded`, `no_answer`, `retry_refused`, or
   * one of a lock.
   */
  readonly code: string;
  /** `not_applied`: the write never becomes visible. `unknown`: it may be done, or become visible later. */
  readonly outcome: "not_applied" | "unknown";
  /** The status of the HTTP answer; 0 if there was none. */
  readonly status: number;
  /** The current record, if a condition was not met. */
  readonly found?: Found;
  /** What a node adds to some codes. `contested`: the write has raced another one, and both values may be kept. */
  readonly reason?: string;

  constructor(message: string, { code, outcome, status, found, reason, cause }: Details) {
    super(message, { cause });
    this.code = code;
    this.outcome = outcome;
    this.status = status;
    this.found = found;
    this.reason = reason;
  }
}

/** An error that the client finds by itself, before it writes. */
export function refusal(code: string, message: string): QuorateError {
  return new QuorateError(message, { code, outcome: "not_applied", status: 0 });
}

export interface Answer {
  status: number;
  headers: Headers;
  bytes: ArrayBuffer;
}

export function jsonIn(answer: Answer): any {
  return fromJson(new TextDecoder().decode(answer.bytes));
}

/** Reads the answer to a GET, or to a write that was refused because of what the key has. */
export function foundIn(answer: Answer): Found {
  const header = (name: string) => answer.headers.get(name) ?? undefined;
  if (answer.status !== 200) return { ...listed(jsonIn(answer)), etag: header("etag") ?? "" };
  const type = header("x-quorate-type");
  const value = decode(header("content-type") ?? "", answer.bytes);
  return {
    values: [type ? ofType(type, value) : value],
    clock: header("x-quorate-clock")!,
    etag: header("etag") ?? "",
    expires: [time(header("x-quorate-expires"))],
    ...typed(type),
  };
}

/** The `etag` of a listed record. An empty one would say that the key is absent. */
export const NO_TAG = "unknown";

interface Listed {
  value?: any[];
  clock: string;
  expires?: string[];
  type?: ValueType;
  types?: (ValueType | null)[];
  huge?: true;
}

/** Reads a record as lists and conflicts have it. */
export function listed({ value = [], clock, expires, type, types, huge }: Listed): Found {
  // A map with the fields `type` and `base64` does not stand for bytes.
  const values = value.map((value, i) => {
    const own = type ?? types?.[i];
    return own ? ofType(own, value) : fromStored(value);
  });
  const ends = value.map((_, i) => time(expires?.[i]));
  return { values, clock, etag: NO_TAG, expires: ends, ...typed(type), ...(huge && { huge }) };
}

function ofType(type: string, value: any): any {
  return type === "counter" ? sumOf(value) : value;
}

function typed(type: string | undefined): Pick<Found, "type"> {
  return type ? { type: type as ValueType } : {};
}

/** Whether a node has carried out the request. A proxy or another server may answer anything. */
export function isResult({ method, query, waitsUntil }: Request, { status, headers, bytes }: Answer): boolean {
  const begins = (text: string) => new TextDecoder().decode(bytes.slice(0, text.length)) === text;
  if (query?.many) return status === 200 && begins('{"results":[');
  if (status === 304) return waitsUntil !== undefined;
  if (![200, 201, 300].includes(status)) return false;
  if (method === "PATCH" || query?.entry) return headers.has("x-quorate-acks");
  // `fetch` follows a 303 with a GET, which changes nothing.
  if (headers.has("x-quorate-acks")) return headers.has("x-quorate-clock") === (method === "GET");
  return method === "GET" && begins('{"keys":[');
}

export function errorIn(answer: Answer): QuorateError {
  const { status } = answer;
  try {
    const { message, code, outcome, reason, clock } = jsonIn(answer);
    if (!outcome) throw new TypeError("No outcome");
    return new QuorateError(message, { code, outcome, status, reason, found: clock && foundIn(answer) });
  } catch (cause) {
    const outcome = (status >= 400 && status < 500) || [307, 308].includes(status) ? "not_applied" : "unknown";
    const location = answer.headers.get("location");
    const advice = location ? `. It redirects to ${location}: use the address of a node as the endpoint` : "";
    return new QuorateError(`The response is not from a Quorate node: HTTP ${status}${advice}`, {
      code: `http_${status}`,
      outcome,
      status,
      cause,
    });
  }
}

function time(text: string | null | undefined): Date | null {
  return text ? new Date(text) : null;
}
