// An OpenID provider that accepts any password. Its packages and certificate are in the working directory.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { NODE } from "./browser.mjs";

const { default: Provider } = await import(`${process.cwd()}/node_modules/oidc-provider/lib/index.js`);

export const ISSUER = "https://172.30.0.254:9443";
// Enough for a session of several cookies.
const MANY_GROUPS = Array.from({ length: 300 }, (_, number) => `department-${number}`);
const claims = (sub) => ({
  sub,
  email: `${sub}@example.com`,
  email_verified: true,
  groups: sub === "admin" ? ["admins"] : ["x,admins", ...MANY_GROUPS],
});

export const newKey = () => ({
  kid: randomUUID(),
  key: generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey,
});
let current, handle;

/** Replaces the provider with one that has another signing key. */
export function rotateKey() {
  current = newKey();
  handle = new Provider(ISSUER, {
    clients: [
      { client_id: "shop", client_secret: "s3cret+/%", redirect_uris: ["https://shop.example.com/.corten/callback"] },
      { client_id: "cluster", token_endpoint_auth_method: "none", redirect_uris: [`https://${NODE}:6443/ui/`] },
    ],
    jwks: { keys: [{ ...current.key.export({ format: "jwk" }), kid: current.kid }] },
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    conformIdTokenClaims: false,
    pkce: { required: () => true },
    findAccount: (context, accountId) => ({
      accountId,
      // The shop gets its claims only from the UserInfo endpoint.
      claims: (use) => (use === "id_token" && context.oidc.client.clientId === "shop" ? {} : claims(accountId)),
    }),
  }).callback();
}

/** Signs a token, including one that the provider would not issue. */
export function token(sub, changes, { kid, key } = current) {
  const payload = { iss: ISSUER, aud: "shop", exp: Math.floor(Date.now() / 1000) + 600, ...claims(sub), ...changes };
  const parts = [{ alg: "RS256", kid }, payload].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"));
  return [...parts, sign("sha256", Buffer.from(parts.join(".")), key).toString("base64url")].join(".");
}

rotateKey();
const tls = { cert: readFileSync("tls.crt"), key: readFileSync("tls.key") };
createServer(tls, (request, response) => handle(request, response))
  .listen(9443)
  .unref();
