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
  await expect(page.getByRole("heading", { name: "Overview" })).toBeVisible();
}

export const open = (page, path) => page.goto(`${origin()}/ui${path}`);
export const row = (page, text) => page.getByRole("row").filter({ hasText: text });
export const button = (scope, name) => scope.getByRole("button", { name, exact: true });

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
  admin: async ({ page }, use) => {
    await signIn(page);
    await use(page);
  },
});
