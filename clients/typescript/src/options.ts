/** Checks options at run time, for callers in plain JavaScript. */

import { described, isObject } from "./values.js";

/** The options of every call. */
export const CALL = ["deadline", "signal", "quorum", "strict", "sites"];
export const WRITE = [...CALL, "ttl"];
export const CHANGE = [...WRITE, "ifMatch"];
export const ENTRY_CHANGE = [...CHANGE, "minimal"];
export const LOCK = ["ttl", "timeout", "fenceKey", "deadline", "signal"];

/** The calls that work as the callback of `map` or `forEach`. */
const ON_A_KEY_ALONE = ["read", "delete", "countEntries", "ranking"];

/** The calls that write. An option that one of them ignored could be a condition or a lifetime. */
const WRITES = /^(add|insert|remove|change|renew|update|put|create|delete|lock|withLock)/;

/** These are added to a time, so a string would be appended instead. */
const DURATIONS = ["deadline", "timeout"];

/** Marks options that one method has checked, and passes on to another. It survives a spread. */
const CHECKED = Symbol("checked");

export function checked<T extends object>(options: T): T {
  return { ...options, [CHECKED]: true };
}

const warnings = new Set<string>();

/**
 * Throws if another argument stands in the place of the options, since it would be dropped. A falsy value passes,
 * for `ttl && { ttl }`. An unknown option of a write throws too, and that of another call causes a warning.
 */
export function checkOptions(call: string, options: unknown, known: string[]): void {
  if (!options) return;
  if (!isObject(options)) {
    const problem = `The options of \`${call}\` must be an object`;
    // `keys.map(read)` passes an index, which is harmless where it cannot have been meant as a duration.
    if (typeof options === "number" && ON_A_KEY_ALONE.includes(call)) warnOnce(`quorate: ${problem}`);
    else throw new TypeError(`${problem}, got ${described(options)}. ${advice(known)}`);
    return;
  }
  if (CHECKED in options) return;
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === null) continue;
    if (!known.includes(name)) {
      const problem = `\`${call}\` has no option "${name}". ${advice(known)}`;
      if (WRITES.test(call)) throw new TypeError(problem);
      warnOnce(`quorate: ${problem}`);
    } else if (DURATIONS.includes(name) && typeof value !== "number")
      throw new TypeError(`\`${name}\` must be a number of milliseconds, got ${described(value)}`);
  }
}

function advice(known: string[]): string {
  return `Its options are { ${known.join(", ")} }`;
}

function warnOnce(message: string): void {
  if (!warnings.has(message)) console.warn(message);
  warnings.add(message);
}
