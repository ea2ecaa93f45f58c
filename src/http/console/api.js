// Calls the node that serves this page. The console contacts no other.

const PLACE = "quorate.token";

// The time limit of a request or an answer that may have many megabytes.
export const LARGE_MS = 30000;

export const token = {
  get: () => sessionStorage.getItem(PLACE),
  set: (value) => sessionStorage.setItem(PLACE, value),
  forget: () => sessionStorage.removeItem(PLACE),
};

export class Refused extends Error {
  constructor(status, answer) {
    super(answer?.message ?? "the node responded with HTTP " + status);
    this.status = status;
    this.answer = answer;
  }
}

function headers(more = {}) {
  const shown = token.get();
  return shown ? { ...more, authorization: "Bearer " + shown } : more;
}

// Percent-encodes a key. One that is not UTF-8 arrives as an object, encoded already.
export const escaped = (name) => (typeof name === "string" ? encodeURIComponent(name) : name.encoded);

// Whether a key is longer than the percent-encoded prefix that it begins with.
export const isLonger = (key, prefix) => escaped(key).replace(/%../g, "_").length > prefix.replace(/%../g, "_").length;

// Sends a request and returns the body. Throws `Refused` for an error status.
export async function ask(path, request = {}, milliseconds = 10000) {
  const response = await fetch(path, {
    ...request,
    headers: headers({ ...(request.body && { "content-type": "application/json" }), ...request.headers }),
    signal: AbortSignal.timeout(milliseconds),
    cache: "no-store",
  });
  if (!response.ok) throw new Refused(response.status, await response.json().catch(() => null));
  return response.text();
}

export const get = async (path, milliseconds = 5000) => JSON.parse(await ask(path, {}, milliseconds));

// The pages of a list of keys. Any of them may be empty.
export async function* listPages(prefix, options) {
  for (let behind = ""; behind !== null;) {
    const page = await get(`/v1/?${options}&prefix=${prefix}${behind}`);
    yield page;
    behind = page.next === undefined ? null : "&after=" + escaped(page.next);
  }
}

// Server-sent events, parsed here because EventSource cannot send a token. `tell` gets the data and the name of each.
export async function stream(path, tell, { signal, opened }) {
  const response = await fetch(path, { headers: headers(), signal, cache: "no-store" });
  if (!response.ok) throw new Refused(response.status, await response.json().catch(() => null));
  opened?.();
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const blocks = (rest + value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const field = (name) => block.split("\n").filter((line) => line.startsWith(name)).map((line) => line.slice(name.length));
      const data = field("data: ");
      if (data.length > 0) tell(JSON.parse(data.join("\n")), field("event: ")[0]);
    }
  }
}
