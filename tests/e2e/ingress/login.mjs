// `corten login` against oidc-provider, with kubectl. The argument is the server's URL.

import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { copyFileSync, lstatSync, readFileSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { connect } from "node:net";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { ADMIN, TLS, fail, run, start } from "./issuers.mjs";

const { default: Provider } = await import(`${process.cwd()}/node_modules/oidc-provider/lib/index.js`);
const ISSUER = "https://172.30.0.254:9443";
const state = { lifetime: 300, refreshes: 0, isDown: false, isRemoved: false };
const provider = new Provider(ISSUER, {
  clients: [
    {
      client_id: "cluster",
      token_endpoint_auth_method: "none",
      grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
      redirect_uris: ["http://localhost:8000"],
    },
  ],
  features: { deviceFlow: { enabled: true } },
  pkce: { required: () => true },
  // Each refresh token of a public client works once.
  issueRefreshToken: () => true,
  ttl: { IdToken: () => state.lifetime },
  findAccount: (context, sub) => {
    state.refreshes += context.oidc.params?.grant_type === "refresh_token" ? 1 : 0;
    return state.isRemoved ? undefined : { accountId: sub, claims: () => ({ sub }) };
  },
});
provider.use(async (context, next) => {
  await next();
  if (context.body?.device_code) context.body.interval = 1;
});
const handle = provider.callback();
createServer(TLS, (request, response) => (state.isDown ? response.writeHead(503).end() : handle(request, response))).listen(9443);

/** Follows redirects and submits forms until a page has none. */
async function browse(url, login, cookies = {}, body = undefined) {
  const headers = { cookie: Object.values(cookies).join("; ") };
  const response = await fetch(url, { method: body ? "POST" : "GET", body, headers, redirect: "manual" });
  for (const cookie of response.headers.getSetCookie()) cookies[cookie.split("=")[0]] = cookie.split(";")[0];
  const page = await response.text();
  if (response.headers.has("location")) return browse(new URL(response.headers.get("location"), url), login, cookies);
  assert(response.ok, page);
  const action = page.match(/<form[^>]* action="([^"]*)"/)?.[1];
  const hidden = [...page.matchAll(/type="hidden" name="(\w+)" value="([^"]*)"/g)].map((match) => match.slice(1));
  return action && browse(new URL(action, url), login, cookies, new URLSearchParams([...hidden, ["login", login]]));
}

const env = { KUBECONFIG: "config", BROWSER: "/bin/true" };
const login = `corten login ${process.argv[2]}`;
async function signIn(flags, name, before) {
  const started = start(`${login} ${flags}`, env);
  for await (const line of createInterface(started.child.stderr)) {
    if (!line.startsWith(ISSUER)) continue;
    await before?.();
    await browse(line, name);
  }
  assert.match((await started).output, /^Signed in as /);
}

// The kubeconfig is a link, and has another user.
copyFileSync(ADMIN.KUBECONFIG, "linked");
symlinkSync("linked", "config");
const context = (await run("kubectl config current-context", env)).trim();
await run("kubectl -n kube-public create rolebinding dev --clusterrole=edit --user=oidc:dev", env);
await fail(`${login} --context ${context}`, env, /already has an entry/);
await fail(login, {}, /add --ca-fingerprint/);
await fail(`${login} --ca-fingerprint ${"0".repeat(64)}`, env, /has a CA with the fingerprint/);
await fail(`${login} --certificate-authority ca.crt`, env, /certificate/);
assert.deepEqual(readFileSync("config"), readFileSync(ADMIN.KUBECONFIG));

state.lifetime = 3;
const fingerprint = new X509Certificate(readFileSync("cluster-ca.crt")).fingerprint256;
await signIn(`--ca-fingerprint ${fingerprint} -n kube-public`, "dev", async () => {
  connect(8000, "127.0.0.1").on("error", () => {});
  assert.equal((await fetch("http://127.0.0.1:8000/?code=a&state=wrong")).status, 404);
});
for (const file of ["config", ".kube/corten/172.30.0.1_6443.json"]) assert.equal(statSync(file).mode & 0o777, 0o600);
assert(lstatSync("config").isSymbolicLink());
await Promise.all([run(`kubectl --context ${context} get nodes`, env), sleep(3000)]);

// An outage keeps the session, and concurrent commands refresh it once.
state.isDown = true;
await fail("kubectl get pods", env, /cannot refresh the token.*unavailable/);
Object.assign(state, { isDown: false, lifetime: 300 });
await Promise.all([1, 2, 3, 4, 5].map((number) => run(`kubectl create configmap c${number}`, env)));
await run("corten history", env, /oidc:dev/);
assert.equal(state.refreshes, 1);

// The file may have other audiences of the same issuer, but not a second mapping for the client.
const configure = (audience) => {
  const issuer = { url: ISSUER, audiences: [audience], certificateAuthority: readFileSync("ca.crt", "utf8") };
  const jwt = [{ issuer, claimMappings: { username: { expression: "'file:' + claims.sub" } } }];
  writeFileSync("file.json", JSON.stringify({ apiVersion: "apiserver.config.k8s.io/v1beta1", kind: "AuthenticationConfiguration", jwt }));
  return "corten config set authentication-config file.json";
};
await fail(configure("cluster"), ADMIN, /unset the --oidc options/);
await run(configure("jobs"), ADMIN);
await run("kubectl auth whoami", env, /oidc:dev/);
await run(`${login} --logout`, env);
await fail("kubectl get pods", env, /not signed in/);

state.lifetime = 3;
await signIn("--device", "operator");
await fail("kubectl get pods", env, /"oidc:operator" cannot list.*kube-public/);
state.isRemoved = true;
await sleep(3000);
await fail("kubectl get pods", env, /session has ended.*\n.*--device/);
process.exit(0);
