import { Client } from "./quorate/index.js";

const sites = Object.fromEntries(["west", "east"].map((name) => [name, new Client(`${location.origin}/${name}`)]));
const find = (selector) => document.querySelector(selector);
const element = (tag, properties) => Object.assign(document.createElement(tag), properties);

/** The cart is a map with a field for each item. The store applies the change, and merges it with all others. */
async function change(site, changes) {
  await attempt(() => sites[site].changeFields("cart", changes));
}

for (const site of Object.keys(sites)) {
  const form = find(`[data-site=${site}] form`);
  form.onsubmit = async (event) => {
    event.preventDefault();
    const item = form.item.value.trim();
    form.reset();
    if (item) await change(site, { add: { [item]: 1 } });
  };
}

find("#cut").onclick = ({ target }) =>
  attempt(() => fetch("/network", { method: target.dataset.cut === "true" ? "PUT" : "DELETE" }));

find("#empty").onclick = () => attempt(() => sites.west.delete("cart"));

async function attempt(action) {
  try {
    await action();
    find("#error").textContent = "";
  } catch (error) {
    const advice = error.outcome === "unknown" ? "It may have been done: look at the cart first." : "Try again.";
    find("#error").textContent = `The change failed (${error.message}). ${advice}`;
  }
  await show();
}

/** How often `show` has begun, and which of these calls the page shows. */
const turns = { begun: 0, shown: 0 };

async function show() {
  const turn = ++turns.begun;
  const network = await (await fetch("/network")).json();
  const [west, east] = await Promise.all(Object.values(sites).map(async (site) => cartOf(await site.get("cart"))));
  if (turn < turns.shown) return;
  turns.shown = turn;

  const here = (other) => (item) => (other.has(item) ? "" : "only here");
  fill(find("[data-site=west] .cart"), west, here(east), "west");
  fill(find("[data-site=east] .cart"), east, here(west), "east");
  document.body.classList.toggle("cut", network.isCut);
  find("#network p").textContent = network.isCut ? "The network is cut" : "Connected";
  find("#cut").textContent = network.isCut ? "Connect again" : "Cut the network";
  find("#cut").dataset.cut = network.isCut;
  find("#empty").disabled = network.isCut;

  const agree = JSON.stringify([...west]) === JSON.stringify([...east]);
  find("#conflict").hidden = network.isCut || network.writers.length < 2 || !agree;
  const last = cartOf(network.last);
  fill(find("#merged .cart"), west);
  fill(find("#last .cart"), cartOf({ ...Object.fromEntries(west), ...network.last }), (item) => {
    if (!last.has(item)) return "lost";
    if (!west.has(item)) return "is back";
    return last.get(item) === west.get(item) ? "" : `should be ${west.get(item)}`;
  });
}

function cartOf(fields = {}) {
  return new Map(Object.entries(fields).sort(([a], [b]) => a.localeCompare(b)));
}

/** Shows a cart. With a `site`, its items have buttons. */
function fill(list, cart, noteOf = () => "", site) {
  const rows = [...cart].map(([item, quantity]) => [item, String(quantity), noteOf(item)]);
  // Replacing a button would take the focus from it.
  if (list.dataset.rows === JSON.stringify(rows)) return;
  list.dataset.rows = JSON.stringify(rows);
  const focused = list.contains(document.activeElement) && document.activeElement.ariaLabel;
  const button = (textContent, ariaLabel, changes) =>
    element("button", { textContent, ariaLabel, onclick: () => change(site, changes) });
  const entries = rows.map(([item, quantity, note]) => {
    const entry = element("li", { className: note === "lost" ? "lost" : "" });
    entry.append(element("span", { textContent: `${quantity} × ${item}` }), element("small", { textContent: note }));
    if (site) entry.append(button("+1", `One more ${item}`, { add: { [item]: 1 } }));
    if (site) entry.append(button("Remove", `Remove ${item}`, { remove: [item] }));
    return entry;
  });
  list.replaceChildren(...entries);
  [...list.querySelectorAll("button")].find(({ ariaLabel }) => ariaLabel === focused)?.focus();
}

/** Other windows may change the cart too. */
for (;;) {
  await show().catch(console.error);
  await new Promise((resolve) => setTimeout(resolve, 500));
}
