// Measures loading, and scrolling through 10,000 pods that change 500 times a second. Prints the figures as JSON.
// `cargo xtask bench dashboard` runs it beside an empty cluster, with the number of runs as its argument.

import { execFileSync } from "node:child_process";
import { connect } from "node:http2";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "@playwright/test";

const [PODS, EVENTS_PER_SECOND, SCROLL_MS, PIXELS_PER_FRAME] = [10_000, 500, 10_000, 40];
const COLLECTION = "/api/v1/namespaces/default/pods";

const link = new URL(JSON.parse(execFileSync(process.env.CORTEN_BIN, ["dashboard", "-o", "json"])).url);
const api = connect(link.origin, { rejectUnauthorized: false });
const credentials = {};

function call(method, path, body) {
  const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
  const request = api.request({ ":method": method, ":path": path, "content-type": type, ...credentials });
  return new Promise((resolve, reject) => {
    let [status, text] = [0, ""];
    request.on("response", (headers) => (status = headers[":status"]));
    request.on("data", (chunk) => (text += chunk)).on("error", reject);
    request.on("end", () => (status >= 200 && status < 300 ? resolve(text) : reject(new Error(text))));
    request.end(JSON.stringify(body));
  });
}

const { token } = JSON.parse(await call("POST", "/ui/session", { code: link.hash.replace("#code=", "") }));
credentials.authorization = `Bearer ${token}`;
const browser = await chromium.launch({ executablePath: process.env.CORTEN_CHROMIUM });
const figures = {};
const record = (values) => Object.entries(values).forEach(([name, value]) => (figures[name] ??= []).push(value));

/** Opens a page with an empty cache. Returns it, and the time until `selector` matched. */
async function load(path, selector) {
  const storageState = {
    cookies: [],
    origins: [{ origin: link.origin, localStorage: [{ name: "corten.token", value: token }] }],
  };
  const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 1440, height: 900 }, storageState });
  await page.goto(`${link.origin}/ui${path}`, { waitUntil: "commit" });
  const shown = await page.waitForFunction((wanted) => document.querySelector(wanted) && performance.now(), selector);
  return [page, await shown.jsonValue()];
}

async function measureLoading() {
  const [page, overview] = await load("/overview", ".stat.ok");
  await sleep(1000);
  const timing = await page.evaluate(() => {
    const files = performance.getEntries().filter(({ name, transferSize }) => transferSize && name.includes("/ui/"));
    return {
      bundle: files.reduce((bytes, { transferSize }) => bytes + transferSize, 0) / 1000,
      paint: performance.getEntriesByName("first-contentful-paint")[0].startTime,
    };
  });
  record({ overview, ...timing });
  await page.close();
}

/** No scheduler takes the pods, so only the benchmark changes them. */
async function createPods() {
  const spec = { schedulerName: "none", containers: [{ name: "app", image: "app" }] };
  for (let first = 0; first < PODS; first += 20) {
    await Promise.all(
      Array.from({ length: 20 }, (_, index) =>
        call("POST", COLLECTION, { metadata: { name: `pod-${first + index}` }, spec }),
      ),
    );
  }
}

let changes = 0;

/** Returns the rate of changes that was reached. */
async function changePods() {
  const [start, pending] = [performance.now(), []];
  while (performance.now() - start < SCROLL_MS) {
    while (pending.length < ((performance.now() - start) / 1000) * EVENTS_PER_SECOND) {
      const pod = (++changes * 7919) % PODS;
      pending.push(call("PATCH", `${COLLECTION}/pod-${pod}/status`, { status: { reason: `Step${changes}` } }));
    }
    await sleep(20);
  }
  await Promise.all(pending);
  return pending.length / ((performance.now() - start) / 1000);
}

async function scroll([duration, step]) {
  const [table, frames] = [document.querySelector(".data-table"), []];
  const start = await new Promise(requestAnimationFrame);
  for (let last = start; last - start < duration;) {
    table.scrollTop += step;
    const now = await new Promise(requestAnimationFrame);
    frames.push(now - last);
    last = now;
  }
  return frames.sort((a, b) => a - b);
}

async function measureScrolling() {
  const [page, list] = await load("/r/pods", `table[aria-rowcount="${PODS + 1}"]`);
  const [events, frames] = await Promise.all([changePods(), page.evaluate(scroll, [SCROLL_MS, PIXELS_PER_FRAME])]);
  record({
    list,
    events,
    frames: frames.length / (SCROLL_MS / 1000),
    slowFrame: frames[Math.floor(frames.length * 0.99)],
  });
  // The list must have kept up with the changes.
  await page.getByRole("searchbox").fill(`Step${changes}`);
  await page.getByRole("cell", { name: `Step${changes}`, exact: true }).waitFor({ timeout: 3000 });
  await page.close();
}

const runs = Number(process.argv[2]);
for (let run = 0; run < runs; run++) await measureLoading();
await createPods();
for (let run = 0; run < runs; run++) await measureScrolling();
await browser.close();
api.close();
console.log(JSON.stringify(figures));
