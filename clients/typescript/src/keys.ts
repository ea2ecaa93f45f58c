/** Keys as URLs and JSON write them. */

import { described, kindOf } from "./values.js";

/** Text, or the bytes of a key that is not UTF-8. */
export type Key = string | Uint8Array;

/** The percent-encoded key. It is the same for a text and for its bytes. */
export function encoded(key: Key): string {
  if (typeof key === "string") return encodeURIComponent(key);
  if (kindOf(key) !== "Uint8Array")
    throw new TypeError(`A key or prefix must be a string or a Uint8Array, got ${described(key)}`);
  const escaped = (byte: number) => `%${byte.toString(16).padStart(2, "0").toUpperCase()}`;
  return Array.from(key, (byte) => (byte < 128 ? encodeURIComponent(String.fromCharCode(byte)) : escaped(byte))).join(
    "",
  );
}

export function pathOf(key: Key): string {
  const path = encoded(key);
  if (!path) throw new TypeError("The key must not be empty");
  if (path === "." || path === "..")
    throw new TypeError('The keys "." and ".." cannot be used in a URL: choose another key');
  return path;
}

/** Lists write a key that is not UTF-8 percent-encoded. */
export function keyIn(key: string | { encoded: string }): Key {
  if (typeof key === "string") return key;
  const bytes = key.encoded.match(/%..|[^%]/g) ?? [];
  return Uint8Array.from(bytes, (byte) => (byte.length > 1 ? parseInt(byte.slice(1), 16) : byte.charCodeAt(0)));
}
