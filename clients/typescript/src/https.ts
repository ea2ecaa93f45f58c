import type { IncomingMessage } from "node:http";
import { Agent, request, type AgentOptions } from "node:https";
import { isObject } from "./values.js";

/**
 * A `fetch` for Node.js that trusts your own certificate authority (`ca`), or shows a client certificate (`cert`,
 * `key`): `new Client("https://node1:8080", { fetch: httpsFetch({ ca: readFileSync("ca.pem") }) })`.
 */
export function httpsFetch(options: AgentOptions): typeof fetch {
  // The message leaves the argument out, since it may be a private key.
  if (options && !isObject(options))
    throw new TypeError("The options of `httpsFetch` must be an object, such as { ca }");
  const agent = new Agent({ keepAlive: true, ...options });
  return (url, { method, headers, body, signal } = {}) =>
    new Promise((resolve, reject) => {
      const init = { agent, method, headers: Object.fromEntries(new Headers(headers)), signal: signal ?? undefined };
      const sent = request(String(url), init, (answer) => {
        try {
          const status = answer.statusCode!;
          const found = Object.entries(answer.headers).map(([name, value]): [string, string] => [name, String(value)]);
          const isEmpty = [204, 304].includes(status);
          if (isEmpty) answer.resume();
          resolve(new Response(isEmpty ? null : streamOf(answer), { status, headers: found }));
        } catch (error) {
          reject(error);
        }
      });
      sent.on("error", reject).end(body instanceof ArrayBuffer ? new Uint8Array(body) : body);
    });
}

/** The body of an answer as it arrives. */
function streamOf(answer: IncomingMessage): ReadableStream<Uint8Array> {
  const parts = answer[Symbol.asyncIterator]();
  return new ReadableStream({
    async pull(controller) {
      const { done, value } = await parts.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
    cancel: () => void answer.destroy(),
  });
}
