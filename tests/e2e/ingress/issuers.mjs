// Issuers of ID tokens below one URL, and a way to run programs. The certificate is in the working directory.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:https";
import { json } from "node:stream/consumers";

export const BASE = "https://172.30.0.254:9444";
export const TLS = { cert: readFileSync("tls.crt"), key: readFileSync("tls.key") };
export const now = () => Math.floor(Date.now() / 1000);

/** Functions that return a JSON document, by path. Other requests get no response. */
export const routes = {};
createServer(TLS, ({ url, headers }, response) => {
  const { pathname, searchParams } = new URL(url, BASE);
  if (routes[pathname]) response.end(JSON.stringify(routes[pathname](searchParams, headers)));
}).listen(9444);

/** Serves a discovery document at `BASE/name`, and returns a function that signs tokens. */
export function issuer(name, iss) {
  const { privateKey, publicKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  routes[`/${name}`] = () => ({ issuer: iss, jwks_uri: `${BASE}/${name}/keys` });
  routes[`/${name}/keys`] = () => ({ keys: [publicKey.export({ format: "jwk" })] });
  return (claims) => {
    const parts = [{ alg: "RS256" }, { iss, exp: now() + 300, ...claims }];
    const message = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    return `${message}.${sign("sha256", Buffer.from(message), privateKey).toString("base64url")}`;
  };
}

/** Returns the user of a token at an API server, or the status code. */
export async function user(server, token) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const url = `${server}/apis/authentication.k8s.io/v1/selfsubjectreviews`;
  const [response] = await once(request(url, { method: "POST", headers, rejectUnauthorized: false }).end("{}"), "response");
  return (await json(response)).status.userInfo ?? response.statusCode;
}

/** Starts a command. The variable of a program's name in capitals has its path. */
export function start(command, env) {
  const [program, ...args] = command.split(" ");
  let child;
  const result = new Promise((resolve) => {
    const done = (error, stdout, stderr) => resolve({ failed: Boolean(error), output: stdout + stderr });
    child = execFile(process.env[program.toUpperCase()], args, { env: { HOME: process.cwd(), ...env } }, done);
  });
  return Object.assign(result, { child });
}

const expecting = (failure) => async (command, env, pattern) => {
  const { failed, output } = await start(command, env);
  assert.equal(failed, failure, `${command}: ${output}`);
  if (pattern) assert.match(output, pattern);
  return output;
};
export const run = expecting(false);
export const fail = expecting(true);
export const ADMIN = { KUBECONFIG: process.env.KUBECONFIG };
