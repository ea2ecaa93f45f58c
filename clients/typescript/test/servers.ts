import { createServer, request } from "node:http";
import { createServer as createSilent, type AddressInfo, type Server } from "node:net";
import { onTestFinished } from "vitest";

/** Starts a server for the current test, and returns its URL. */
export async function listen(server: Server): Promise<string> {
  onTestFinished(() => void server.close());
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** The URL of a port that refuses connections. */
export async function closed(): Promise<string> {
  const server = createSilent();
  const url = await listen(server);
  await new Promise((resolve) => server.close(resolve));
  return url;
}

/** The URL of a proxy for a node. It breaks the connection instead of passing an answer on if `loses` says so. */
export function lossy(node: string, loses: (method: string) => boolean): Promise<string> {
  const proxy = createServer((incoming, outgoing) => {
    const { method, url, headers } = incoming;
    const forward = request(new URL(url!, node), { method, headers }, async (answer) => {
      const parts: Buffer[] = [];
      for await (const part of answer) parts.push(part);
      if (loses(method!)) return incoming.socket.destroy();
      outgoing.writeHead(answer.statusCode!, answer.headers).end(Buffer.concat(parts));
    });
    incoming.pipe(forward);
  });
  return listen(proxy);
}
