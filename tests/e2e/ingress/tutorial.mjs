// The browser's part of docs/getting-started/tutorial.md. The arguments name a step and its value.

import { browser, expect, newPage } from "./browser.mjs";

const page = await newPage();
const click = (name, role = "button") => page.getByRole(role, { name }).first().click();
const see = (text) => expect(page.locator("body")).toContainText(text);

async function signIn(user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await click("Sign in");
}

const steps = {
  async shop(password) {
    await see("Tea, €4.50, 0 sold");
    await click("Buy");
    await signIn("customer", "wrong");
    await see("Wrong user or password");
    await signIn("customer", password);
    await see("Signed in as customer");
    await click("Buy");
    await see("customer: tea, €4.50");
    await see("Tea, €4.50, 1 sold");
    await click("All orders");
    await see(/403 .*groups/);
    await click("Sign out", "link");
    await click("Sign in", "link");
    await signIn("admin", password);
    await see("Signed in as admin");
    await click("My orders");
    await see("No orders");
    await click("All orders");
    await see("customer: tea, €4.50");
  },
  async versions(pattern) {
    await click("Send 100 requests");
    await expect(page.locator("#versions")).toHaveText(new RegExp(pattern));
  },
  see,
};

await page.goto("http://shop.example.com");
expect(page.url()).toBe("https://shop.example.com/");
await steps[process.argv[2]](process.argv[3]);
await browser.close();
