/** Checks options at run time, for callers in plain JavaScript. */

import { described, isObject } from "./values.js";

/** The options of every call. */
export const CALL = ["deadline", "signal", "quorum", "strict", "sites"];
export const WRITE = [...CALL, "ttl"];
export const CHANGE = [...WRITE, "ifMatch"];
export const ENTRY_CHANGE = [...CHANGE, "minimal"];

/** These are added to a time, so a string would be appended instead. */
const DURATIONS = ["deadline", "timeout"];

const warnings = new Set<string>();

/**
 * Throws if another argument stands in the place of the options, since it would be dropped. A falsy value passes,
 * for `ttl && { ttl }`. An unknown option only causes a warning, since the call may still do what was meant.
 */
export function checkOptions(call: string, options: unknown, known: string[]): void {
  if (!options) return;
  if (!isObject(options))
    throw new TypeError(`The options of \`${call}\` must be an object, got ${described(options)}. ${advice(known)}`);
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === null) continue;
    if (!known.includes(name)) warnOnce(`quorate: \`${call}\` has no option "${name}". ${advice(known)}`);
    else if (DURATIONS.includes(name) && typeof value !== "number")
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
