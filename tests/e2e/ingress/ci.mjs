// Follows docs/applications/ci.md with local issuers. The arguments are the URLs of two servers.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { ADMIN, BASE, fail, issuer, now, routes, run, user } from "./issuers.mjs";

const [first, server] = process.argv.slice(2);
const manual = readFileSync(new URL("../../../docs/applications/ci.md", import.meta.url), "utf8");
const page = manual.replaceAll("https://k8s.example.com:6443", server);
const [githubLogin, gitlabLogin] = page.match(/corten login https.*/g);
const ca = JSON.stringify(readFileSync("ca.crt", "utf8"));
const silent = "- issuer:\n    url: https://silent.test\n    audiences: [a]\n  claimMappings: {username: {claim: sub, prefix: ''}}\n";
const recipe = page.match(/```yaml\n([^`]*)/)[1] + silent;
const config = recipe.replace(/url: https:\/\/(.*)/g, `$&\n    discoveryURL: ${BASE}/$1\n    certificateAuthority: ${ca}`);
const hosts = ["token.actions.githubusercontent.com", "gitlab.com"];
const [github, gitlab] = hosts.map((host) => issuer(host, `https://${host}`));
writeFileSync("authentication.yaml", config);
const commands = page.match(/```sh\n([^`]*)\n/)[1].split("\n");
for (const command of commands) await run(command, ADMIN);

// An issuer that does not respond delays no other.
let isWaiting = true;
user(server, github({ iss: "https://silent.test", aud: "a", sub: "a" })).then(() => (isWaiting = false));
const PUSH = {
  sub: "repo:example/shop:ref:refs/heads/main",
  repository: "example/shop",
  repository_id: "123456",
  ref: "refs/heads/main",
  event_name: "push",
  aud: server,
};
assert.equal((await user(server, github(PUSH))).username, "github:example/shop:refs/heads/main");
assert(isWaiting);
assert.equal(await user(server, gitlab({ ...PUSH, iss: `https://${hosts[0]}` })), 401);

let changes = () => ({});
routes["/token"] = (query, { authorization }) =>
  authorization === "Bearer job" && query.has("api-version")
    ? { value: github({ ...PUSH, aud: query.get("audience"), ...changes() }) }
    : {};
const runner = {
  ACTIONS_ID_TOKEN_REQUEST_URL: `${BASE}/token?api-version=2.0`,
  ACTIONS_ID_TOKEN_REQUEST_TOKEN: "job",
  SSL_CERT_FILE: "ca.crt",
};
await fail(githubLogin, {}, /id-token: write/);
await fail(`${githubLogin} --audience other`, runner, /Unauthorized\n.*the audience "other"/);
changes = () => ({ repository_id: "666" });
await fail(githubLogin, runner, /this repository may not/);
changes = () => ({ event_name: "pull_request_target" });
await fail(githubLogin, runner, /only pushes/);
changes = () => ({ ref: "refs/heads/feature" });
await run(githubLogin, runner);
await fail("kubectl get pods", runner, /feature" cannot list/);

// One command outlasts its first token, because the second service must wait for the first.
changes = () => ({ exp: now() + 5 });
const image = "localhost/testbox:v1";
const web = { image, depends_on: { setup: { condition: "service_completed_successfully" } } };
writeFileSync("compose.yaml", JSON.stringify({ services: { setup: { image, command: "sleep 5" }, web } }));
await run("corten compose --kubeconfig .kube/config -p shop up --wait", runner);
await run("corten history --kubeconfig .kube/config", runner, /github:example\/shop/);

const PIPELINE = {
  sub: "project_path:example/shop:ref_type:branch:ref:main",
  project_path: "example/shop",
  project_id: "7890",
  ref_path: "refs/heads/main",
  ref_protected: "true",
  aud: server,
};
const job = (claims) => ({ CLUSTER_TOKEN: gitlab({ ...PIPELINE, ...claims }) });
await fail(gitlabLogin, {}, /id_tokens/);
await fail(gitlabLogin, job({ project_id: "1" }), /this project may not/);
await fail(gitlabLogin, job({ ref_protected: "false" }), /only protected/);
await run(gitlabLogin, job(), /Signed in as gitlab:example[^]*expires in/);
await run("kubectl get deployment web", job());
writeFileSync("Dockerfile", `FROM ${image}\nEXPOSE 8080\n`);
await run("corten deploy -p app --dockerfile Dockerfile --host http://shop.example.com --no-check", job(), /app: running/);
await fail("corten history --kubeconfig .kube/config", job({ exp: now() - 1 }), /expired.*\n.*timeout/);

// An invalid file changes nothing. A valid one keeps the keys of an issuer that is down.
writeFileSync("authentication.yaml", config.replace("claimValidationRules", "claimValidationRule"));
await fail(commands[0], ADMIN, /jwt\[0\].claimValidationRule: unknown field/);
assert((await user(first, github(PUSH))).username);
delete routes["/gitlab.com"];
writeFileSync("authentication.yaml", config.replace("123456", "0"));
await run(commands[0], ADMIN);
for (const url of [first, server]) assert.equal(await user(url, github(PUSH)), 401);
assert((await user(server, gitlab(PIPELINE))).username);
process.exit(0);
