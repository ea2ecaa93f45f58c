// Tells the key browser and the explorer when their keys may have changed.

import { isLonger, stream } from "./api.js";

// A watch begins by sending every key. For a larger prefix, listing one page from time to time costs the nodes less.
const MOST_KEYS = 10000;
// How often a prefix is listed while it is not watched, and the shortest time between two lists.
const POLL_MS = 3000;
const PAUSE_MS = 300;
// A large key that keeps changing must not keep the nodes and the page busy, so a slow read is followed by a longer pause.
const PAUSE_PER_READ = 4;
const LONGEST_PAUSE_MS = 10000;

export const sleep = (milliseconds) => new Promise((go) => setTimeout(go, milliseconds));

export class Live {
  // `prefix` is percent-encoded. `list` reads it again. With `isKey`, changes of longer keys are ignored.
  constructor(prefix, list, isKey = false) {
    Object.assign(this, { prefix, list, isKey, stopped: new AbortController() });
    // A browser opens only six connections to a node, for all its tabs together.
    document.addEventListener("visibilitychange", () => this.connection?.abort(), { signal: this.stopped.signal });
    this.follow();
  }

  stop() {
    this.stopped.abort();
    this.connection?.abort();
  }

  async follow() {
    while (!this.stopped.signal.aborted) {
      // If the watch fails, the list shows why.
      if (!document.hidden && !this.isLarge) await this.watch().catch(() => null);
      await sleep(POLL_MS);
      if (!document.hidden) this.changed();
    }
  }

  watch() {
    this.connection = new AbortController();
    let [keys, isReady] = [0, false];
    return stream(`/v1/?watch=true&values=false&prefix=${this.prefix}`, ({ key }, event) => {
      if (event === "ready" || event === "reset") [keys, isReady] = [0, event === "ready"];
      const isOther = this.isKey && key !== undefined && isLonger(key, this.prefix);
      if (isReady && !isOther) this.changed();
      if (!isReady && event === "put") keys += 1;
      this.isLarge = keys > MOST_KEYS;
      if (this.isLarge) this.connection.abort();
    }, { signal: this.connection.signal });
  }

  // All changes that arrive during one list lead to one more.
  async changed() {
    this.isStale = true;
    if (this.isListing) return;
    this.isListing = true;
    while (this.isStale && !this.stopped.signal.aborted) {
      this.isStale = false;
      const began = performance.now();
      await this.list();
      await sleep(Math.min(Math.max(PAUSE_MS, (performance.now() - began) * PAUSE_PER_READ), LONGEST_PAUSE_MS));
    }
    this.isListing = false;
  }
}
