// Key patterns, in which * stands for any text. Patterns and keys are percent-encoded, so %2A is a star itself.

// One character for each byte.
const plain = (encoded) => encoded.replace(/%(..)/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

// The text before the first star, and the rest.
export function splitPattern(typed) {
  const at = typed.includes("*") ? typed.indexOf("*") : typed.length;
  return [typed.slice(0, at), typed.slice(at)];
}

// Whether a key matches a pattern with at least one star.
export function matches(key, pattern) {
  const [text, [first, ...parts]] = [plain(key), pattern.split("*").map(plain)];
  const last = parts.pop();
  let at = first.length;
  for (const part of parts) {
    const found = text.indexOf(part, at);
    if (found < 0) return false;
    at = found + part.length;
  }
  return text.startsWith(first) && text.endsWith(last) && at + last.length <= text.length;
}
