// The pages of applications, and the commands behind their buttons.

import { globSync, readFileSync, readdirSync, readlinkSync, writeFileSync } from "node:fs";
import type { APIRequestContext, Page, TestInfo } from "@playwright/test";
import {
  button,
  expect,
  expectAccessible,
  open,
  origin,
  region,
  row,
  run,
  signIn,
  signInLink,
  tab,
  test,
} from "./cluster.js";

/** The only name that the server can resolve. */
const HOST = "localhost";
const COMMAND_TIMEOUT = { timeout: 60_000 };

function service(script: string, keys: object = {}): object {
  return { image: "busybox", command: ["sh", "-c", script], stop_grace_period: "1s", ...keys };
}

/** Writes a Compose file, and returns the options that select it and the namespace `scratch`. */
function project(info: TestInfo, name: string, services: object): string[] {
  const file = info.outputPath(`${name}.yaml`);
  writeFileSync(file, JSON.stringify({ name, services }));
  return ["-f", file, "-n", "scratch"];
}

/** Deploys the application `site`, whose page has its version and the variable GREETING. */
function deploy(info: TestInfo, version: string): void {
  const script = 'echo "$$VERSION $$GREETING" > /tmp/index.html; echo serving; exec httpd -f -p 80 -h /tmp';
  const web = service(script, { environment: { VERSION: version }, expose: [80] });
  run("corten", ["deploy", ...project(info, "site", { web }), "--host", `http://${HOST}`]);
}

/** Returns the page of the application `site`. */
async function served(request: APIRequestContext, host = HOST): Promise<string> {
  return (await (await request.get(`http://${new URL(origin()).hostname}/`, { headers: { host } })).text()).trim();
}

/** Runs the command of the open dialog, and closes its result. */
async function apply(page: Page, verb: string): Promise<void> {
  const dialog = page.getByRole("dialog");
  await button(dialog, verb).click();
  await expect(dialog).toContainText("The change was made.", COMMAND_TIMEOUT);
  await button(dialog, "Close").click();
}

/** Describes the commands that this cluster's server is running. */
function runningCommands(): object[] {
  return globSync("/proc/[0-9]*").flatMap((directory) => {
    const read = (name: string): string => readFileSync(`${directory}/${name}`, "utf8");
    try {
      const isOurs = readlinkSync(`${directory}/ns/net`) === readlinkSync("/proc/self/ns/net");
      if (!isOurs || read("cmdline") !== "corten-app\0") return [];
      const [user, capabilities] = [/^Uid:\s(.*)/m, /^CapPrm:\s0*(.+)/m].map((line) => line.exec(read("status"))?.[1]);
      return [{ user, capabilities, environment: read("environ"), root: readdirSync(`${directory}/root/`) }];
    } catch {
      // The process has ended.
      return [];
    }
  });
}

test("each project of a namespace has its own services, logs and findings", async ({ page, scratch }, info) => {
  const services = {
    my_app: service("echo app started; sleep 600"),
    idle: service("sleep 600"),
    seed: service("sleep 3"),
  };
  run("corten", ["compose", ...project(info, "scratch", services), "up", "-d"]);
  const crashing = service("echo other failed; exit 1", { restart: "always" });
  run("corten", ["compose", ...project(info, "other", { crashing }), "up", "-d"]);
  scratch.kubectl("scale deployment idle --replicas=0");
  await signIn(page, signInLink("--as", "guest"));
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Applications");
  await expect(row(page, "scratch")).toContainText("1/1");
  await expect(page.getByRole("alert")).toContainText("Objects that need attention", COMMAND_TIMEOUT);
  await page.getByRole("link", { name: "other" }).click();
  await expect(region(page, "Needs attention")).toContainText("other failed");

  await open(page, "/compose/scratch");
  await expect(page).toHaveURL(/\/ui\/applications\/scratch\/scratch$/);
  await expect(row(region(page, "Compose services"), "busybox")).toContainText([
    "idleStopped",
    "my_app1/1",
    "seedExited",
  ]);
  await expect(region(page, "Needs attention")).toHaveCount(0);
  await tab(page, "Releases").click();
  await expect(page.getByText("No releases are recorded")).toBeVisible();
  await open(page, "/compose/scratch/logs");
  await expect(page.getByRole("log")).toContainText("app started");
  await expect(page.getByRole("log")).not.toContainText("other failed");
  await open(page, "/compose");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Applications");
});

test("an editor rolls an application back, and a viewer cannot @main", async ({ page, scratch, request }, info) => {
  deploy(info, "one");
  deploy(info, "two");
  await signIn(page, signInLink("--as", "guest"));
  const reviewed = page.waitForResponse((response) => response.request().postData()?.includes('"update"') ?? false);
  await open(page, "/applications/scratch/site/variables");
  await reviewed;
  await expect(row(page, "VERSION")).toContainText("web");
  await expect(page.getByRole("button", { name: /Roll back|Set a variable/ })).toHaveCount(0);
  const refused = await request.post(`${origin()}/corten/v1/applications`, {
    headers: { Authorization: `Bearer ${await page.evaluate(() => localStorage.getItem("corten.token"))}` },
    data: { namespace: "scratch", project: "site", action: { type: "rollback", release: 1 } },
  });
  expect(refused.status()).toBe(403);

  scratch.kubectl("create rolebinding dev --clusterrole=edit --user=dev");
  await signIn(page, signInLink("--as", "dev"));
  await expect(row(page, HOST)).toContainText(`site1/1http://${HOST}/`);
  await page.getByRole("link", { name: "site", exact: true }).click();
  await expect(region(page, "Details")).toContainText("Release2: deploy");
  await button(page, "Roll back").click();
  await expect(page.getByRole("dialog", { name: "Roll back to release 1" })).toBeVisible();
  await apply(page, "Roll back");
  await expect(region(page, "Details")).toContainText("Release3: rollback to 1Authordev");
  expect(await served(request)).toBe("one");
});

test("an editor changes variables and hosts through a confined command", async ({ page, scratch, request }, info) => {
  test.slow();
  deploy(info, "one");
  scratch.kubectl("create rolebinding dev --clusterrole=edit --user=dev");
  await signIn(page, signInLink("--as", "dev"));
  await expectAccessible(page);
  await page.getByRole("link", { name: "site", exact: true }).click();
  await expect(region(page, "Traffic")).toBeVisible();
  await expectAccessible(page);

  const value = `it's "$HOME" --help`;
  await tab(page, "Variables").click();
  await expect(row(page, "VERSION")).toContainText("Compose file");
  await button(page, "Set a variable").click();
  await page.getByLabel("Name", { exact: true }).fill("--help");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("not a valid variable name");
  await page.getByLabel("Name", { exact: true }).fill("GREETING");
  await page.getByLabel("New value").fill(value);
  await expectAccessible(page);
  await apply(page, "Save");
  await expect(row(page, "GREETING")).toContainText("Set for the application");
  expect(await served(request)).toBe(`one ${value}`);

  await tab(page, "Hosts").click();
  await button(page, "Add a host").click();
  await page.getByLabel("Host name").fill("http://second.example.test");
  await button(page, "Add").click();
  const nobody = "65534\t65534\t65534\t65534";
  await expect
    .poll(runningCommands)
    .toEqual([{ user: nobody, capabilities: "0", environment: "", root: ["etc", "kubeconfig", "tmp"] }]);
  await expect(page.getByRole("dialog").getByRole("alert")).toHaveText("The command failed.", COMMAND_TIMEOUT);
  await expect(page.getByRole("log")).toContainText("correct the DNS record");
  await expectAccessible(page);
  await page.getByLabel("Check that the URLs respond").uncheck();
  await apply(page, "Add");
  expect(await served(request, "second.example.test")).toBe(`one ${value}`);
  await expectAccessible(page);
  await button(row(page, "second.example.test"), "Remove").click();
  await apply(page, "Remove");
  await expect(row(page, "second.example.test")).toHaveCount(0);

  await tab(page, "Variables").click();
  await button(row(page, "GREETING"), "Remove").click();
  await apply(page, "Remove");
  await expect(row(page, "GREETING")).toHaveCount(0);
  expect(await served(request)).toBe("one");

  // The command outlives the page that started it.
  await tab(page, "Releases").click();
  await button(row(page, "env set GREETING"), "Roll back").click();
  const started = page.waitForResponse("**/corten/v1/applications");
  await button(page.getByRole("dialog"), "Roll back").click();
  await started;
  await page.reload();
  await expect(row(page, "rollback to 2")).toContainText("Current", COMMAND_TIMEOUT);
  expect(await served(request)).toBe(`one ${value}`);
  await expectAccessible(page);
});
