// Finds typed keys and prefixes among the keys of Redis clients, which are stored as redis/DATABASE/KEY.

import { escaped, get, isLonger } from "./api.js";
import { button, byId, decoded, make, replace, visible } from "./dom.js";

// Matches the beginning of a percent-encoded key of a Redis client.
export const DATABASE = /^redis%2F\d+%2F/;

// The typed text behind each database that has it: as a key with `isKey`, and otherwise as a prefix.
async function inDatabases(typed, isKey) {
  if (!typed || DATABASE.test(typed)) return [];
  const { prefixes } = await get("/v1/?delimiter=%2F&prefix=redis%2F");
  const databases = prefixes.map(escaped).filter((one) => DATABASE.test(one)).sort((a, b) => a.length - b.length);
  const found = await Promise.all(databases.map(async (database) => {
    const [first] = (await get(`/v1/?limit=1&prefix=${database}${typed}`)).keys;
    return first && !(isKey && isLonger(first.key, database + typed)) ? [database + typed] : [];
  }));
  return found.flat();
}

let latest;

// Shows the percent-encoded text with `show`, and offers its matches in Redis databases.
// The first match takes its place if `isMissing` says that the text itself has found nothing.
export async function search(typed, { isKey, show, isMissing }) {
  const [place, own] = [byId("matches"), Symbol()];
  latest = own;
  replace(place);
  // If keys cannot be listed, the result for the text itself still stands.
  const [matches] = await Promise.all([inDatabases(typed, isKey).catch(() => []), show(typed)]);
  if (own !== latest || matches.length === 0) return;
  const choice = (one) => button(make("bdi", {}, visible(decoded(one))), () => show(one), { class: "plain-button" });
  replace(place, "In Redis databases:", matches.map(choice), "As typed:", choice(typed));
  if (isMissing()) await show(matches[0]);
}
