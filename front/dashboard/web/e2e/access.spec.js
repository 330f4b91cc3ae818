// Signing in, permissions, untrusted content and failures.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import {
  button,
  expect,
  firstPod,
  kubectl,
  open,
  origin,
  pasteToken,
  row,
  run,
  signIn,
  signInLink,
  test,
} from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";

test("a link works once, and signing out ends the session", async ({ page, request }) => {
  const link = signInLink();
  await signIn(page, link);
  expect(page.url()).not.toContain("code");
  const headers = { Authorization: `Bearer ${await page.evaluate(() => localStorage.getItem("corten.token"))}` };
  expect((await request.get(`${origin()}/api`, { headers })).status()).toBe(200);
  await button(page, "Sign out").click();
  await expect(button(page, "Sign in")).toBeVisible();
  expect((await request.get(`${origin()}/api`, { headers })).status()).toBe(401);
  await page.goto(link);
  await expect(page.getByRole("alert")).toContainText("expired or was already used");
  await pasteToken(page, "wrong");
  await expect(page.getByRole("alert")).toContainText("did not accept this token");
});

test("a read-only user sees their namespace and can change nothing", async ({ page }) => {
  await open(page, "/");
  await pasteToken(page, kubectl("create token viewer"));
  await expect(page.getByRole("combobox", { name: "Namespace" }).getByRole("option")).toHaveText(["shop"]);
  await expect(page.getByRole("region", { name: "Needs attention" })).toContainText("mailer");
  await expect(page.getByText(/No permission|do not have permission/)).toHaveCount(0);
  const menu = page.getByRole("navigation", { name: "Main navigation" });
  await expect(menu.getByRole("link", { name: "Pods" })).toBeVisible();
  await expect(
    menu.getByRole("link", { name: /Secrets|Nodes|Servers|Namespaces|Images|Backups|Settings/ }),
  ).toHaveCount(0);
  await open(page, "/r/deployments.apps/shop/web/yaml");
  await expect(page.getByRole("textbox", { name: "YAML" })).toContainText("kind: Deployment");
  await page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name: "Logs" }).click();
  await expect(page.getByRole("log")).toContainText("GET /products");
  await expect(page.getByRole("button", { name: /^(Scale|Restart|Delete)$/ })).toHaveCount(0);
  await open(page, "/r/secrets");
  await expect(page.getByRole("alert")).toContainText("You do not have permission");
  await open(page, "/r/pods/shop/db-0/shell");
  await expect(page.getByText("You do not have permission to open a shell")).toBeVisible();
  await open(page, "/apply");
  await page.getByRole("textbox", { name: "YAML" }).fill("{apiVersion: v1, kind: ConfigMap, metadata: {name: denied}}");
  await button(page, "Review changes").click();
  await expect(page.getByRole("alert")).toContainText("forbidden");
});

test("a deep link survives signing in with a token or a link", async ({ page, context }) => {
  await open(page, "/r/deployments.apps/shop/mailer");
  await pasteToken(page, kubectl("create token viewer"));
  await expect(page.getByRole("region", { name: "Why is this unhealthy?" })).toContainText("SMTP_HOST");
  await button(page, "Sign out").click();
  await expect(button(page, "Sign in")).toBeVisible();
  await open(page, "/r/nodes/_/node-2");
  await expect(button(page, "Sign in")).toBeVisible();
  const other = await context.newPage();
  await other.goto(signInLink());
  for (const tab of [page, other]) await expect(tab.getByRole("heading", { level: 1 })).toHaveText("node-2");
});

test("the overview does not call what it cannot check healthy", async ({ page }) => {
  await signIn(page, signInLink("--as", "nobody"));
  await expect(page.getByRole("region", { name: "Needs attention" })).toContainText("Some things could not be checked");
  await expect(page.locator(".stat", { hasText: "Problems" })).toHaveText("ProblemsUnknown");
  await expect(page.getByText("Everything is healthy")).toHaveCount(0);
});

test("an expired sign-in is announced, and keeps unsaved edits", async ({ page }) => {
  kubectl("create serviceaccount temporary");
  await open(page, "/apply");
  await pasteToken(page, kubectl("create token temporary"));
  await page.getByRole("textbox", { name: "YAML" }).fill("kind: Draft");
  kubectl("delete serviceaccount temporary");
  await button(page, "Review changes").click();
  await expect(page.getByRole("dialog", { name: "Your sign-in has expired" })).toBeVisible();
  await pasteToken(page, signInLink());
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expect(page.getByRole("textbox", { name: "YAML" })).toContainText("kind: Draft");
});

test("a lost server is announced, and the list catches up", async ({ page }) => {
  const link = new URL(signInLink());
  const [host, port, sockets] = [link.hostname, Number(link.port), []];
  const relay = createServer((client) => {
    const server = connect(port, host);
    for (const socket of [client, server]) sockets.push(socket.on("error", () => socket.destroy()));
    client.pipe(server).pipe(client);
  });
  const stop = () => {
    relay.close();
    for (const socket of sockets) socket.destroy();
  };
  await once(relay.listen(0, "127.0.0.1"), "listening");
  link.host = `127.0.0.1:${relay.address().port}`;
  try {
    await signIn(page, link.href);
    await page.getByRole("link", { name: "Secrets" }).click();
    await expect(row(page, "db")).toBeVisible();
    stop();
    await expect(page.getByRole("alert")).toContainText("Connection to the server lost.");
    await expect(row(page, "db")).toBeVisible();
    kubectl("create secret generic meanwhile");
    relay.listen(Number(link.port), "127.0.0.1");
    await expect(row(page, "meanwhile")).toBeVisible();
    await expect(page.getByRole("alert")).toHaveCount(0);
  } finally {
    stop();
    kubectl("delete secret meanwhile --ignore-not-found");
  }
});

test("an unreachable node is named", async ({ admin: page }) => {
  run("disconnect-worker", []);
  try {
    for (const path of ["/logs", "/images", "/r/nodes/_/node-2/metrics"]) {
      await open(page, path);
      await expect(page.getByRole("alert"), path).toContainText("Data from node-2 is missing.");
    }
  } finally {
    run("reconnect-worker", []);
  }
});

test("many failed nodes leave room for the results", async ({ admin: page }) => {
  const node = (_, index) => ({ apiVersion: "v1", kind: "Node", metadata: { name: `absent-${index}` } });
  const list = JSON.stringify({ apiVersion: "v1", kind: "List", items: Array.from({ length: 12 }, node) });
  kubectl("create -f -", list);
  try {
    await open(page, "/logs");
    await expect(page.getByRole("alert")).toContainText("7 more are not shown.");
    await expect(page.getByText(/^Data from absent-/)).toHaveCount(5);
    await expect(page.getByRole("log")).toBeInViewport();
  } finally {
    kubectl("delete -f -", list);
  }
});

test("markup and escapes stay text", async ({ admin: page }) => {
  const name = `${MARKUP}?#,=`;
  const metadata = { name, annotations: { note: `\x1b[2J${MARKUP}` } };
  const involvedObject = { kind: "Pod", name: MARKUP, namespace: "shop" };
  const items = [
    { apiVersion: "rbac.authorization.k8s.io/v1", kind: "Role", metadata },
    {
      apiVersion: "v1",
      kind: "Event",
      metadata: { name: "markup" },
      involvedObject,
      reason: "Markup",
      message: MARKUP,
    },
  ];
  const list = JSON.stringify({ apiVersion: "v1", kind: "List", items });
  kubectl("create -f -", list);
  await open(page, "/r/roles.rbac.authorization.k8s.io");
  await page.getByRole("link", { name }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText(name);
  await expect(page.getByRole("region", { name: "Annotations" })).toContainText(`␛[2J${MARKUP}`);
  await open(page, "/events");
  await page.getByRole("searchbox").fill("markup");
  await expect(row(page, "Markup")).toContainText(`Pod/${MARKUP}${MARKUP}`);
  await open(page, `/r/pods/shop/${firstPod("api")}/logs`);
  await page.getByRole("searchbox").fill("img");
  await expect(page.locator(".log-line span")).toHaveText([MARKUP]);
  kubectl("delete -f -", list);
});

test("a page behind the API's proxy cannot read the token", async ({ admin: page }) => {
  kubectl("create role proxy --verb=get --resource=pods/proxy");
  kubectl("create rolebinding proxy --role=proxy --user=system:anonymous");
  try {
    await page.goto(`${origin()}/api/v1/namespaces/shop/pods/db-0:5432/proxy/`);
    await expect(page.locator("body")).toHaveText("isolated", { useInnerText: true });
    expect(await page.evaluate(() => window.origin)).toBe("null");
  } finally {
    kubectl("delete role,rolebinding proxy");
  }
});
