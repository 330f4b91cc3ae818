// Sends the same tokens to two API servers, whose URLs are the arguments, and compares the users that they report.

import { once } from "node:events";
import { request } from "node:https";
import { json } from "node:stream/consumers";
import { browser, expect } from "./browser.mjs";
import { token } from "./provider.mjs";

await browser.close();
const now = Math.floor(Date.now() / 1000);
const VALUES = {
  sub: [undefined, 1, "a b#c"],
  email: [undefined, 1],
  email_verified: [undefined, null, false, "true"],
  groups: [undefined, null, "a", [], ["a", "a"], [1], { a: "b" }, ["system:authenticated"]],
  team: [undefined, "b", ["a"]],
  aud: [undefined, "other", ["other", "shop"]],
  iss: [undefined, "https://172.30.0.254:9443/"],
  exp: [undefined, now - 2, now + 600.5],
  nbf: [now + 30, now + 240, now + 900],
  iat: [now + 900],
  jti: ["id", ""],
};

async function user(server, changes) {
  const headers = { authorization: `Bearer ${token("admin", { team: "a", ...changes })}`, "content-type": "application/json" };
  const url = `${server}/apis/authentication.k8s.io/v1/selfsubjectreviews`;
  const [response] = await once(request(url, { method: "POST", headers, rejectUnauthorized: false }).end("{}"), "response");
  return (await json(response)).status.userInfo ?? response.statusCode;
}

async function users(server) {
  await expect.poll(() => user(server, {})).toHaveProperty("username");
  const found = {};
  for (const [claim, values] of Object.entries(VALUES)) {
    for (const value of values) found[`${claim}=${JSON.stringify(value)}`] = await user(server, { [claim]: value });
  }
  return found;
}

expect(await users(process.argv[2])).toEqual(await users(process.argv[3]));
