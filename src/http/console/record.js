// The writes to the key that the explorer shows. Values stay JSON text, since JavaScript would round large numbers.

import { ask, get, LARGE_MS, Refused } from "./api.js";
import { sure } from "./confirm.js";
import { make, say } from "./dom.js";
import { Pager } from "./pager.js";

const CHANGED = "Not written: the key has changed. Reload it and try again.";

// Reads a key and its replicas. `failure` says why its values are unknown, and is null if they are known.
export async function explore(segment) {
  const found = await get("/explore?key=" + segment, LARGE_MS);
  const { outcome } = found.read;
  return { ...found, failure: ["done", "not_found"].includes(outcome) ? null : outcome.replaceAll("_", " ") };
}

export class OpenKey {
  // `read` is the result that is shown. `written` is called after each write. `previous` was shown before.
  constructor(segment, name, read, written, previous) {
    Object.assign(this, { segment, name, written, values: read.siblings, clock: read.clock, etag: read.etag });
    this.pagers = previous?.segment === segment ? previous.pagers : new Map();
    this.alert = make("p", { id: "refused", class: "note bad-text", role: "alert" });
  }

  // The pager for a part of this key.
  pager(part) {
    if (!this.pagers.has(part)) this.pagers.set(part, new Pager());
    return this.pagers.get(part);
  }

  // The time at which the last of these values expires, or "never".
  end(values = this.values) {
    return values.every((one) => one.expires) ? values.map((one) => one.expires).sort().at(-1) : "never";
  }

  // The seconds until the key expires, by the browser's clock; empty if it never does.
  secondsLeft() {
    return this.end() === "never" ? "" : Math.max(1, Math.ceil((Date.parse(this.end()) - Date.now()) / 1000));
  }

  // Makes a handler that shows the error of `action`. It is ignored while another one runs, so a double click writes once.
  handler(action) {
    return async () => {
      if (this.isBusy) return;
      this.isBusy = true;
      say(this.alert, "");
      try {
        await action();
      } catch (error) {
        say(this.alert, error.message);
      }
      this.isBusy = false;
    };
  }

  async send(method, body, { ttl = "", expires, headers } = {}) {
    if (/^(\.|%2e){1,2}$/i.test(this.segment)) {
      throw new Error("A browser cannot write this key, because it treats . and .. as parts of a path. Use the quorate command.");
    }
    const query = ttl !== "" ? "?ttl=" + encodeURIComponent(ttl) : expires ? "?expires=" + expires : "";
    await this.write(`/v1/${this.segment}${query}`, method, body, headers);
    await this.written();
  }

  // Sends one write. Its error says whether it may have had an effect.
  async write(path, method, body, headers) {
    // The browser itself repeats a request if a reused connection breaks.
    const once = { "idempotency-key": crypto.getRandomValues(new BigUint64Array(2)).join("-") };
    try {
      return await ask(path, { method, body, headers: { ...once, ...headers } });
    } catch (error) {
      if (error.status === 412) throw new Error(CHANGED);
      const hadNoEffect = error instanceof Refused && (error.status < 500 || error.answer?.outcome === "not_applied");
      throw new Error(hadNoEffect ? "Not written: " + error.message
        : `The outcome is unknown: ${error.message}. The write may still take effect, so repeating it may apply it twice.`);
    }
  }

  // Changes a counter, set or map, unless the key has been deleted in the meantime.
  change(body) {
    return this.send("PATCH", body, { headers: { "if-match": "*", prefer: "return=minimal" } });
  }

  // Replaces exactly the values shown. A plain value written in the meantime stays as a sibling.
  // `lifetime` has the new value's `ttl`, or else the time at which it `expires`.
  async replace(json, lifetime, question, shown, verb) {
    if (await sure(question, shown, verb)) await this.send("PUT", `{"value":${json},"clock":"${this.clock}"}`, lifetime);
  }

  async keep(one) {
    const others = this.values.length - 1;
    const question = `Keep this value, and drop ${others === 1 ? "the other one" : `the other ${others}`}?`;
    if (!one.type) return this.replace(one.text, { expires: this.end([one]) }, question, one.text, "Keep");
    if (!(await sure(question, one.text, "Keep"))) return undefined;
    // Only an import writes a whole counter, set or map.
    const rest = JSON.stringify({ key: { encoded: this.segment }, type: one.type, expires: [one.expires], if_match: this.etag });
    const line = `{"value":[${one.text.replace(/[\r\n]/g, " ")}],${rest.slice(1)}`;
    const { failed: [failed], kept } = JSON.parse(await this.write("/v1/?import=replace&ignore_expiry_rules=true", "POST", line));
    if (failed) throw new Error(`${failed.message}. Reload the key to see its current values.`);
    if (kept > 0) throw new Error(CHANGED);
    return this.written();
  }

  async delete() {
    if (await sure("Delete this key?", this.name, "Delete")) await this.send("DELETE", JSON.stringify({ clock: this.clock }));
  }
}
