/** Values as they are sent and received. A value comes back as it was written, or cannot be written. */

const UNKNOWN = "application/octet-stream";
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:e[+-]?\d+)?/gi;

/** Begins a string that stands in for a number, since `JSON` reads and writes only the numbers of JavaScript. */
const MARK = `number-${Math.floor(Math.random() * 2 ** 52).toString(36)}:`;
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** A JSON number with more digits than a `number` keeps. It counts as the nearest one, and is written as `text`. */
export class ExactNumber extends Number {
  constructor(readonly text: string) {
    super(text);
    if (!NUMBER.test(text)) throw new TypeError(`"${text}" is not a JSON number`);
  }
}

/** The content type and the body that store a value: bytes as they are, all else as JSON. */
export async function encode(value: unknown): Promise<[type: string, body: ArrayBuffer | string]> {
  if (value instanceof Blob) return [value.type || UNKNOWN, await value.arrayBuffer()];
  if (ArrayBuffer.isView(value)) {
    return [UNKNOWN, new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice().buffer];
  }
  if (kindOf(value) === "ArrayBuffer") return encode(new Uint8Array(value as ArrayBuffer));
  return ["application/json", toJson(value)];
}

/** The value that a content type and a body stand for. */
export function decode(type: string, body: ArrayBuffer): any {
  if (/^application\/json(; ?charset=utf-8)?$/i.test(type)) {
    try {
      return fromJson(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(body));
    } catch {
      // `/v1/` takes any bytes with any type.
    }
  }
  // `Blob` would put the type in lower case, and with it a parameter such as `boundary`.
  return Object.defineProperty(new Blob([body], { type }), "type", { value: type });
}

/** A value of a list or a conflict, where bytes are written as an object of their `type` and their `base64`. */
export function fromStored(value: any): any {
  const { type, base64 } = value ?? {};
  if (typeof type !== "string" || typeof base64 !== "string" || Object.keys(value).length !== 2) return value;
  if (!/^[\t -~]{1,1024}$/.test(type) || !type.includes("/") || type !== type.trim()) return value;
  let bytes: string;
  try {
    bytes = atob(base64);
  } catch {
    return value;
  }
  return btoa(bytes) === base64 ? decode(type, Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)).buffer) : value;
}

/** The JSON text that `fromStored` reads as this value. */
export async function toStored(value: unknown): Promise<string> {
  const [type, body] = await encode(value);
  const parsed = typeof body === "string" ? JSON.parse(body) : decode(type, body);
  // JSON stays as it is, unless it has the form of bytes by chance.
  if (!(parsed instanceof Blob) && fromStored(parsed) === parsed) {
    return typeof body === "string" ? body : new TextDecoder().decode(body);
  }
  const bytes = typeof body === "string" ? new TextEncoder().encode(body) : new Uint8Array(body);
  return JSON.stringify({ type, base64: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) });
}

/** The JSON text of a value. `arrange` may replace each of its objects. */
export function toJson(value: unknown, arrange = (object: object) => object): string {
  const text = JSON.stringify(value, function (this: any, name: string, part: unknown) {
    const given = this[name]; // `part` is what its `toJSON` returned
    if (part instanceof ExactNumber) return MARK + part.text;
    if (typeof part === "bigint") return MARK + part;
    if (Object.is(part, -0)) return `${MARK}-0`;
    // A field that is left out reads as undefined again.
    if (part === undefined && name && !Array.isArray(this)) return part;
    const lost = ArrayBuffer.isView(given) ? "Bytes inside JSON" : lostAs(given instanceof Date ? +given : part);
    if (lost) {
      const where = name && ` in "${name}"`;
      throw new TypeError(`${lost}${where} cannot be stored: use an array, a plain object, a string, a number or null`);
    }
    return kindOf(part) === "Object" ? arrange(part as object) : part;
  });
  return text.replace(MARKED, "$1");
}

/** The value of a JSON text. A number whose digits would change is a `bigint` or an `ExactNumber`. */
export function fromJson(text: string): any {
  // A `number` keeps fifteen digits, and every exponent of two.
  if (!/[\d.]{16}|\de[+-]?\d{3}/i.test(text)) return JSON.parse(text);
  const marked = text.replace(STRING_OR_NUMBER, (token) => (isKept(token) ? token : `"${MARK}${token}"`));
  if (marked === text) return JSON.parse(text);
  return JSON.parse(marked, (_, part) => {
    if (typeof part !== "string" || !part.startsWith(MARK)) return part;
    const token = part.slice(MARK.length);
    return /[.e]/i.test(token) ? new ExactNumber(token) : BigInt(token);
  });
}

/** Whether `JSON.parse` keeps all that a string or a number says. */
function isKept(token: string): boolean {
  if (token.startsWith('"') || token === "-0") return true;
  const again = String(Number(token));
  return /[.e]/i.test(token) ? digitsOf(again) === digitsOf(token) : again === token;
}

/** The significant digits of a number. */
function digitsOf(text: string): string {
  return /[1-9](\d*[1-9])?/.exec(text.replace(/e.*|\./gi, ""))?.[0] ?? "";
}

/** The name of a value that `JSON.stringify` would replace or drop. */
function lostAs(value: unknown): string | undefined {
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  if (value === undefined) return "undefined";
  const kind = kindOf(value);
  return ["String", "Boolean", "Null", "Array", "Object"].includes(kind) ? undefined : `The ${kind}`;
}

/** Whether JSON writes a value as an object. */
export function isObject(value: unknown): value is Record<string, any> {
  return kindOf(value) === "Object";
}

/** A wrong argument, for an error message. */
export function described(value: unknown): string {
  if (typeof value === "string") return `"${value}"`;
  return Object(value) === value ? `a value of type ${kindOf(value)}` : String(value);
}

/** The built-in class of a value, also of one from another frame or context. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}
