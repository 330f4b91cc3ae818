// Chromium, driven by the dashboard's copy of Playwright. Every host of example.com is the first node.

import { createRequire } from "node:module";

const playwright = createRequire(new URL("../../../front/dashboard/web/", import.meta.url))("@playwright/test");

export const NODE = "172.30.0.1";
export const expect = playwright.expect.configure({ timeout: 30_000 });
export const browser = await playwright.chromium.launch({
  executablePath: process.env.CORTEN_CHROMIUM,
  args: [`--host-resolver-rules=MAP *.example.com ${NODE}`, "--no-proxy-server"],
});

/** Opens a page that shares no cookies with others. */
export const newPage = () => browser.newPage({ ignoreHTTPSErrors: true });
