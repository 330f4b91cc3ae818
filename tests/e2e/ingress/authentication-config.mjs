// Gives the same files and tokens to Corten and to kube-apiserver, whose URLs are the arguments, and compares the results.

import assert from "node:assert/strict";
import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { ADMIN, BASE, issuer, now, run, start, user } from "./issuers.mjs";

const [corten, upstream] = process.argv.slice(2);
const differences = [];
const sorted = (_, value) => (value?.constructor === Object ? Object.fromEntries(Object.entries(value).sort()) : value);
function compare(label, results) {
  const [ours, theirs] = results.map((result) => JSON.stringify(result, sorted));
  if (ours !== theirs) differences.push(`${JSON.stringify(label)}: ${ours}, upstream ${theirs}`);
}

function entry({ issuer, claims, users, ...mappings }, index) {
  const urls = { url: `https://issuer.test/${index}`, discoveryURL: `${BASE}/${index}` };
  return {
    issuer: { ...urls, certificateAuthority: readFileSync("ca.crt", "utf8"), audiences: ["a"], ...issuer },
    claimValidationRules: claims,
    claimMappings: { username: { claim: "sub", prefix: "p:" }, ...mappings },
    userValidationRules: users,
  };
}

function write(file, entries) {
  const document = { apiVersion: "apiserver.config.k8s.io/v1", kind: "AuthenticationConfiguration", jwt: entries.map(entry) };
  writeFileSync("next.json", JSON.stringify(document));
  renameSync("next.json", file);
  return `corten config set authentication-config ${file}`;
}

const cel = (expression) => ({ expression });
const extra = (key) => ({ key, valueExpression: "claims.x" });
const VALID = [
  { issuer: { audiences: ["b", "a"], audienceMatchPolicy: "MatchAny" } },
  { username: cel("claims.x") },
  { username: cel("claims.email"), claims: [cel("claims.?email_verified.orValue(true) == true")] },
  { groups: { claim: "x", prefix: "g:" } },
  { groups: cel("claims.x") },
  { groups: cel("claims.?x.orValue('').split(',').map(name, 'g:' + name)") },
  { uid: { claim: "x" } },
  { uid: cel("claims.x") },
  { extra: [extra("example.com/x")] },
  { claims: [{ claim: "x", requiredValue: "a" }] },
  { claims: [{ claim: "x" }] },
  { claims: [cel("claims.exp - claims.nbf <= 86400"), cel("has(claims.x)")] },
  { claims: [cel("claims.x == 1 || claims.x.y == 'a'")] },
  { claims: [cel("claims.x + 1 == 2")] },
  { uid: cel("string(claims.x)") },
  { groups: cel("claims.x"), users: [cel("user.groups.all(group, !group.startsWith('system:'))")] },
  { users: [cel("user.uid == '' && 'authentication.kubernetes.io/credential-id' in user.extra")] },
];
const VALUES = [undefined, null, "", "a", "a,b", 1, 12345678, true, [], ["a", ""], ["a", null], [1], { y: "a" }, ["system:masters"]];
const CHANGES = [...VALUES.map((x) => ({ x })), { aud: "b" }, { aud: ["c", "a"] }, { jti: "id" }, { email_verified: false }];
const signers = VALID.map((_, index) => issuer(index, `https://issuer.test/${index}`));
const token = (index, changes) => signers[index]({ sub: "s", aud: "a", email: "s@example.com", nbf: now(), ...changes });
await run(write("authentication.json", VALID), ADMIN);

const FILES = [
  ...[[], [""], ["a", "b"]].map((audiences) => ({ issuer: { audiences } })),
  ...["http://issuer.test", "https://issuer.test?a", "https://u@issuer.test", `${BASE}/0/`].map((url) => ({ issuer: { url } })),
  { issuer: { audienceMatchPolicy: "MatchAll" } },
  { issuer: { certificateAuthority: "none" } },
  { issuer: { unknown: 1 } },
  ...[{}, { claim: "sub" }, { claim: "sub", ...cel("'a'") }].map((username) => ({ username })),
  ...["claims.email", "claims['email']", "claims.", "user.username", "1"].map((text) => ({ username: cel(text) })),
  { username: { prefix: "", ...cel("'a'") } },
  { groups: {} },
  { uid: { claim: "x", prefix: "" } },
  ...["x", "example.com/X", "a.k8s.io/x"].map((key) => ({ extra: [extra(key)] })),
  { extra: [extra("a.test/x"), extra("a.test/x")] },
  ...[{}, cel("claims.x"), { claim: "x", message: "m" }, { claim: "x", requiredValue: 1 }].map((rule) => ({ claims: [rule] })),
  { claims: [{ claim: "x" }, { claim: "x" }] },
  ...["user.name == 'a'", "claims.x == 1"].map((text) => ({ users: [cel(text)] })),
];

// kube-apiserver reads its file once a minute.
while ((await user(upstream, token(0))) === 401) await sleep(500);
for (const [index, rules] of VALID.entries()) {
  for (const changes of CHANGES) {
    compare([rules, changes], await Promise.all([corten, upstream].map((server) => user(server, token(index, changes)))));
  }
}

// With a valid file, kube-apiserver gets as far as the missing authorization file.
const FLAGS =
  "--etcd-servers=http://127.0.0.1:2379 --advertise-address=172.30.0.254 --tls-cert-file=tls.crt --tls-private-key-file=tls.key " +
  "--service-account-issuer=a --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key " +
  "--authorization-mode=ABAC --authorization-policy-file=missing-policy --authentication-config=candidate.json";
for (const rules of FILES) {
  const ours = await start(write("candidate.json", [rules]), ADMIN);
  const { output } = await start(`corten_kube_apiserver ${FLAGS}`);
  compare([rules, output.slice(-300)], [!ours.failed, output.includes("missing-policy")]);
}
assert.equal(differences.length, 0, differences.join("\n"));
console.log(`${VALID.length * CHANGES.length} tokens and ${FILES.length} files have the same results`);
process.exit(0);
