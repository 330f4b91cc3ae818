// The cluster's command line, and pages that are signed in.

import { execFileSync } from "node:child_process";
import AxeBuilder from "@axe-core/playwright";
import { test as base, expect } from "@playwright/test";

export { expect };

export const run = (program, args, input) =>
  execFileSync(program, args, { input, encoding: "utf8", stdio: "pipe" }).trim();
export const kubectl = (line, input) => run("kubectl", ["-n", "shop", ...line.split(" ")], input);
export const signInLink = (...args) => JSON.parse(run("corten", ["dashboard", "-o", "json", ...args])).url;
export const firstPod = (app) => kubectl(`get pod -l app=${app} -o jsonpath={.items[0].metadata.name}`);

let cachedOrigin;
export const origin = () => (cachedOrigin ??= new URL(signInLink()).origin);

export async function signIn(page, link = signInLink()) {
  await page.goto(link);
  await expect(page.getByRole("heading", { name: /^(Overview|Applications)$/ })).toBeVisible();
}

export const open = (page, path) => page.goto(`${origin()}/ui${path}`);
export const row = (page, text) => page.getByRole("row").filter({ hasText: text });
export const region = (page, name) => page.getByRole("region", { name, exact: true });
export const tab = (page, name) =>
  page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name, exact: true });
export const button = (scope, name) => scope.getByRole("button", { name, exact: true });

export async function pasteToken(page, token) {
  await page.getByLabel("Or paste a bearer token").fill(token);
  await button(page, "Sign in").click();
}

export async function confirm(page, verb) {
  await button(page.getByRole("dialog"), verb).click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
}

/** The spec of a pod that runs a shell script, with a claim at /data if one is named. */
export const podSpec = (script, claimName) => ({
  terminationGracePeriodSeconds: 1,
  containers: [
    {
      name: "main",
      image: "busybox:latest",
      imagePullPolicy: "IfNotPresent",
      command: ["sh", "-c", script],
      volumeMounts: claimName && [{ name: "data", mountPath: "/data" }],
    },
  ],
  volumes: claimName && [{ name: "data", persistentVolumeClaim: { claimName } }],
});
export const CLAIM_SPEC = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "8Mi" } } };

export async function expectAccessible(page) {
  await expect(page.locator(".loading")).toHaveCount(0);
  const { violations } = await new AxeBuilder({ page }).analyze();
  expect
    .soft(
      violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      page.url(),
    )
    .toEqual([]);
}

/** `page` fails its test on an uncaught error, a dialog or a CSP violation. `admin` is that page, signed in. */
export const test = base.extend({
  page: async ({ page }, use) => {
    const problems = [];
    page.on("pageerror", (error) => problems.push(error.stack));
    page.on("dialog", (dialog) => {
      if (dialog.type() !== "beforeunload") problems.push(`dialog: ${dialog.message()}`);
      return dialog.accept();
    });
    page.on(
      "console",
      (message) => /Content Security Policy|Trusted/.test(message.text()) && problems.push(message.text()),
    );
    await use(page);
    expect(problems).toEqual([]);
  },
  /** The namespace `scratch`, which lasts for one test and in which the user `guest` may view. */
  // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern
  scratch: async ({}, use) => {
    const inside = (line, input) => kubectl(`-n scratch ${line}`, input);
    const create = (apiVersion, kind, name, spec) =>
      inside("create -f -", JSON.stringify({ apiVersion, kind, metadata: { name, labels: { app: name } }, spec }));
    kubectl("create namespace scratch");
    inside("create rolebinding guest --clusterrole=view --user=guest");
    await expect.poll(() => inside("get serviceaccounts -o name")).toContain("default");
    await use({ kubectl: inside, create });
    kubectl("delete namespace scratch --ignore-not-found");
  },
  admin: async ({ page }, use) => {
    await signIn(page);
    await use(page);
  },
});
