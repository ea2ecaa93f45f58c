import { createReadStream } from "node:fs";
import { createServer, request } from "node:http";
import { pipeline } from "node:stream";
import { buffer } from "node:stream/consumers";
import { startCluster } from "./cluster.js";

const cluster = await startCluster(process.env.QUORATE || "quorate");
/** `writers` are the sites that changed the cart during the last cut, and `last` is the cart that was written last. */
const network = { isCut: false, writers: [], last: undefined };

const files = {
  "/": ["page.html", "text/html"],
  "/app.js": ["app.js", "text/javascript"],
  "/style.css": ["style.css", "text/css"],
};

const server = createServer((incoming, outgoing) => {
  // A page of another site must not reach the nodes by resolving its own name to this machine.
  if (!/^(127\.0\.0\.1|localhost)(:\d+)?$/.test(incoming.headers.host)) return outgoing.writeHead(403).end();
  const [page] = incoming.url.split("?");
  const [, site, path] = incoming.url.match(/^\/(west|east)(\/(?:kv|v1)\/.*)/) ?? [];
  const library = page.match(/^\/quorate\/(\w+\.js)$/);
  if (site) return forward(site, path, incoming, outgoing);
  if (page === "/network") return changeNetwork(incoming, outgoing);
  const [file, type] = library ? [`../typescript/dist/${library[1]}`, "text/javascript"] : (files[page] ?? []);
  if (!file) return outgoing.writeHead(404).end();
  createReadStream(new URL(file, import.meta.url))
    .on("error", () => outgoing.writeHead(404).end())
    .on("open", () => outgoing.setHeader("content-type", `${type}; charset=utf-8`))
    .pipe(outgoing);
});

/** Browsers may only speak to the server that their page comes from, so it passes their requests on to a node. */
function forward(site, path, incoming, outgoing) {
  const { host, origin, referer, ...headers } = incoming.headers;
  const sent = request(cluster[site] + path, { method: incoming.method, headers }, async (answer) => {
    if (incoming.method === "GET")
      return pipeline(answer, outgoing.writeHead(answer.statusCode, answer.headers), () => {});
    const body = await buffer(answer).catch(() => {});
    if (!body) return outgoing.destroy();
    if (["PATCH", "DELETE"].includes(incoming.method) && answer.statusCode === 200) noteWrite(site, body);
    outgoing.writeHead(answer.statusCode, answer.headers).end(body);
  });
  pipeline(
    incoming,
    sent.on("error", () => outgoing.destroy()),
    () => {},
  );
}

/** Notes what "last writer wins" would keep of a cut. The first write after the cut ends the comparison. */
function noteWrite(site, answer) {
  network.writers = network.isCut ? [...new Set([...network.writers, site])] : [];
  if (network.isCut) network.last = JSON.parse(answer).value?.[0];
}

function changeNetwork({ method }, outgoing) {
  if (method === "PUT" || method === "DELETE") {
    network.isCut = method === "DELETE";
    if (network.isCut) network.writers = [];
    cluster.cut(network.isCut);
  }
  outgoing.setHeader("content-type", "application/json").end(JSON.stringify(network));
}

server.listen(Number(process.env.PORT ?? 3000), "127.0.0.1", () => {
  console.log(`Open http://127.0.0.1:${server.address().port}`);
});
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.on(signal, () => {
    cluster.stop();
    process.exit();
  });
}
