// An OpenID provider for the tutorial only: two accounts share one password, and all state is in memory.

import { generateKeyPairSync, hash, randomUUID, timingSafeEqual } from "node:crypto";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const { ISSUER, REDIRECT_URI, CLIENT_SECRET, PASSWORD } = process.env;
const GROUPS = new Map([
  ["customer", []],
  ["admin", ["admins"]],
]);
const FORM = `<!doctype html><title>Sign in</title>
<form method="post">
  <p><label>User <input name="user" autofocus></label></p>
  <p><label>Password <input name="password" type="password"></label></p>
  <button>Sign in</button>
</form>`;

const provider = new Provider(ISSUER, {
  clients: [{ client_id: "shop", client_secret: CLIENT_SECRET, redirect_uris: [REDIRECT_URI] }],
  jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
  cookies: { keys: [randomUUID()] },
  claims: { groups: ["groups"] },
  features: { devInteractions: { enabled: false } },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: GROUPS.get(sub) }) }),
  // The only client is the shop, so users are not asked for consent.
  async loadExistingGrant({ oidc }) {
    const grant = new provider.Grant({ clientId: "shop", accountId: oidc.session.accountId });
    grant.addOIDCScope("openid groups");
    await grant.save();
    return grant;
  },
});
provider.proxy = true;

provider.use(async (context, next) => {
  if (!context.path.startsWith("/interaction/")) return next();
  context.body = FORM;
  if (context.method !== "POST") return;
  const { user, password = "" } = Object.fromEntries(new URLSearchParams(await text(context.req)));
  if (GROUPS.has(user) && timingSafeEqual(hash("sha256", password, "buffer"), hash("sha256", PASSWORD, "buffer"))) {
    context.status = 303;
    context.redirect(await provider.interactionResult(context.req, context.res, { login: { accountId: user } }));
  } else {
    context.status = 403;
    context.body += "<p>Wrong user or password.</p>";
  }
});

const server = provider.listen(8080);
process.on("SIGTERM", () => server.close());
