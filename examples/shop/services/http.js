// A small JSON server and client.

import { createServer } from "node:http";

/** The port for the ingress proxy. NetworkPolicies admit no other pod, so its identity headers can be trusted. */
export const PUBLIC_PORT = 8080;
/** The port for the other service. */
export const INTERNAL_PORT = 8081;

export class BadRequest extends Error {}

/** Serves handlers by `METHOD /path`. On SIGTERM, open requests end first. */
export function serve(port, handlers) {
  const server = createServer(async ({ method, url, headers }, response) => {
    const send = (status, body) => {
      response.writeHead(status, { "content-type": "application/json", "cache-control": "no-store" });
      response.end(JSON.stringify(body));
    };
    const [path, query] = url.split("?");
    const handler = handlers[`${method} ${path}`];
    if (!handler) return send(404, { error: "not found" });
    try {
      send(200, await handler({ query: new URLSearchParams(query), headers }));
    } catch (error) {
      if (error instanceof BadRequest) return send(400, { error: error.message });
      console.error(method, path, error);
      send(500, { error: "internal error" });
    }
  });
  server.listen(port);
  process.on("SIGTERM", () => server.close());
}

/** Calls another service by the name of its Service. */
export async function call(service, path) {
  const response = await fetch(`http://${service}:${INTERNAL_PORT}${path}`, { signal: AbortSignal.timeout(5000) });
  if (!response.ok) throw new Error(`${service} returned ${response.status}`);
  return response.json();
}
