// Finds typed keys and prefixes among the keys of Redis clients, which are stored as redis/DATABASE/KEY.

import { escaped, isLonger, listPages } from "./api.js";
import { button, byId, decoded, make, replace, visible } from "./dom.js";

// Matches the beginning of a percent-encoded key of a Redis client.
export const DATABASE = /^redis%2F\d+%2F/;

// The keys that one request of a search for a prefix examines. They may all be deleted.
const EXAMINED = 100;

async function exists(text, isKey) {
  for await (const { keys } of listPages(text, `limit=${isKey ? 1 : EXAMINED}`)) {
    // A key is the first of all that begin with it.
    if (isKey) return keys.length > 0 && !isLonger(keys[0].key, text);
    if (keys.length > 0) return true;
  }
  return false;
}

// Keys that the token may not read count as absent.
function unlessForbidden(error) {
  if (error.status !== 403) throw error;
}

// The typed text behind each database that has it: as a key with `isKey`, and otherwise as a prefix.
async function inDatabases(typed, isKey) {
  if (!typed || DATABASE.test(typed)) return [];
  const pages = await Array.fromAsync(listPages("redis%2F", "delimiter=%2F")).catch(unlessForbidden) ?? [];
  const databases = pages.flatMap((page) => page.prefixes).map(escaped).filter((one) => DATABASE.test(one));
  const candidates = databases.sort((a, b) => a.length - b.length).map((database) => database + typed);
  const found = await Promise.all(candidates.map((one) => exists(one, isKey).catch(unlessForbidden)));
  return candidates.filter((_, at) => found[at]);
}

let latest;

// Shows the percent-encoded text with `show`, and offers its matches in Redis databases.
// `show` also gets a promise of the first match. If the text itself finds nothing, it shows that match, or the failure of the search.
export async function search(typed, isKey, show) {
  const [place, matches] = [byId("matches"), inDatabases(typed, isKey)];
  const firstMatch = matches.then(([first]) => first);
  latest = matches;
  replace(place);
  show(typed, firstMatch);
  const choice = (one) => button(make("bdi", {}, visible(decoded(one))), () => show(one), { class: "plain-button" });
  const offer = (...parts) => matches === latest && replace(place, ...parts, "As typed:", choice(typed));
  try {
    if (await firstMatch) offer("In Redis databases:", (await matches).map(choice));
  } catch (error) {
    offer(make("span", { class: "bad-text" }, `The Redis databases could not be searched: ${error.message}. `));
  }
}
