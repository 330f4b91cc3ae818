// Each view shows what the cluster holds.

import { button, expect, expectAccessible, firstPod, kubectl, open, podSpec, row, run, test } from "./cluster.js";

test("the overview leads from a problem to its cause @main", async ({ admin: page }) => {
  await expect(page.getByRole("link", { name: /Deployments ready/ })).toContainText(/\d \/ \d/);
  await expect(page.getByRole("meter", { name: "Memory used" })).toHaveAttribute(
    "aria-valuetext",
    /^[\d.]+ [MG]iB \/ /,
  );
  await page.getByRole("region", { name: "Needs attention" }).getByRole("link", { name: "Deployment/mailer" }).click();
  const why = page.getByRole("region", { name: "Why is this unhealthy?" });
  await expect(why).toContainText("SMTP_HOST is not set");
  await expect(why).toContainText("Next step:");
});

test("lists are live, filtered and sorted @main", async ({ admin: page }) => {
  await open(page, "/r/configmaps");
  await page.getByRole("searchbox").fill("live-");
  await expect(page.getByText("Nothing matches the filter")).toBeVisible();
  for (const name of ["live-10", "live-2"]) kubectl(`create configmap ${name}`);
  const names = page.getByRole("table").getByRole("link");
  await expect(names).toHaveText(["live-2", "live-10"]);
  await button(page, "Name").click();
  await expect(names).toHaveText(["live-10", "live-2"]);
  kubectl("delete configmap live-10");
  await expect(names).toHaveText(["live-2"]);
  kubectl("delete configmap live-2");
});

test("a custom kind has its columns and details", async ({ admin: page }) => {
  await open(page, "/kinds");
  await page.getByRole("searchbox").fill("widget");
  await page.getByRole("link", { name: "Widget" }).click();
  await expect(row(page, "gear")).toContainText("teal");
  await page.getByRole("link", { name: "gear" }).click();
  await expect(page.getByRole("region", { name: "Details" })).toContainText("spec.colourteal");
});

test("every kind can be listed", async ({ admin: page }) => {
  for (const id of kubectl("api-resources --verbs=list -o name").split("\n")) {
    await page.evaluate((path) => history.pushState(null, "", path), `/ui/r/${id}`);
    await expect(page.getByRole("table").or(page.getByText(/^No \w+ objects here$/)), id).toBeVisible();
    await expect(page.getByRole("alert"), id).toHaveCount(0);
  }
});

test("the map follows an Ingress to its nodes", async ({ admin: page }) => {
  await open(page, "/map");
  await expect(page.getByRole("group", { name: "StatefulSet db" })).toBeVisible();
  await page.getByRole("searchbox").fill("storefront");
  await expect(page.getByRole("group", { name: "StatefulSet db" })).toHaveCount(0);
  await expect(page.getByRole("group", { name: "Service web" })).toContainText(":8080");
  await expect(page.getByRole("group", { name: "Deployment web" })).toContainText("3/3");
  await expect(page.getByRole("group", { name: /^Node / }).first()).toContainText("Ready");
});

test("the map marks an Ingress that is not served", async ({ admin: page }) => {
  kubectl("create ingress stray --class=absent --rule=stray.example.com/*=web:8080");
  try {
    await open(page, "/map");
    const vertex = page.getByRole("group", { name: "Ingress stray" });
    await expect(vertex).toContainText("IngressNotServed", { timeout: 90_000 });
    await expect(vertex).toHaveClass(/error/);
    await expect(page.getByRole("group", { name: "Service web" })).toHaveClass(/ok/);
  } finally {
    kubectl("delete ingress stray");
  }
});

test("a log search ignores colours and shows context", async ({ admin: page, scratch }) => {
  const script = String.raw`for n in 1 2; do printf '\033[32mINFO\033[0m listening\n'; seq 7; done; sleep 600`;
  scratch.create("v1", "Pod", "app", podSpec(script));
  await open(page, "/r/pods/scratch/app/logs");
  const match = "INFO listening";
  await page.getByRole("searchbox").fill(match);
  await expect(page.locator(".log-line span")).toHaveText([match, match]);
  await page.getByLabel("Context lines").selectOption("3");
  await expect(page.locator(".log-line span")).toHaveText([match, ..."123567", match, ..."123"]);
  await expect(page.locator(".log-line.match")).toHaveCount(2);
  await expect(page.locator(".log-line.separated span")).toHaveText("5");
});

test("events can be limited to warnings", async ({ admin: page }) => {
  await open(page, "/events");
  await page.getByRole("searchbox").fill("mailer");
  await expect(row(page, "Scheduled")).toBeVisible();
  await page.getByLabel("Warnings only").check();
  await expect(row(page, "BackOff").first()).toBeVisible();
  await expect(row(page, "Scheduled")).toHaveCount(0);
});

test("a workload's logs are followed, and a deleted pod's are found", async ({ admin: page }) => {
  await open(page, "/r/deployments.apps/shop/web/logs");
  const last = page.locator(".log-line").last();
  await expect(last).toContainText("GET /products 200");
  const seen = await last.locator("time").getAttribute("datetime");
  await expect(last.locator("time")).not.toHaveAttribute("datetime", seen);
  const marker = `needle-${Date.now()}`;
  kubectl(`run once --image=busybox:latest --image-pull-policy=IfNotPresent --restart=Never -- echo ${marker}`);
  kubectl("wait --for=jsonpath={.status.phase}=Succeeded pod/once");
  kubectl("delete pod once");
  await open(page, "/logs");
  await page.getByRole("searchbox").fill(marker.toUpperCase());
  await expect(page.locator(".log-line")).toHaveText([new RegExp(`once${marker}$`)]);
});

test("usage is charted", async ({ admin: page }) => {
  await open(page, "/r/deployments.apps/shop/web/metrics");
  await expect(page.getByRole("figure", { name: "Memory" })).toContainText(/Used[\d.]+ [KM]iB/, { timeout: 60_000 });
  await open(page, "/r/nodes/_/node-1/metrics");
  await expect(page.getByRole("figure", { name: "Disk space" })).toContainText(/Used[\d.]+ [MGT]iB/);
});

test("the shell runs commands in a terminal of the right size @main", async ({ admin: page }) => {
  await open(page, "/r/pods/shop/db-0/shell");
  const screen = page.locator(".xterm-rows");
  await expect(screen).toContainText("#");
  await page.keyboard.type("echo $((6 * 7)) $(hostname) $(stty size)\n");
  await expect(screen).toContainText(/42 db-0 \d\d 1\d\d/);
  await page.keyboard.type("exit\n");
  await expect(page.getByRole("alert")).toContainText("The shell has exited.");
});

test("backups are listed, and a failure is text", async ({ admin: page }) => {
  await open(page, "/backups");
  await expect(page.getByText("No backups")).toBeVisible();
  const time = "2026-01-31T12:00:00Z";
  const backups = [{ id: "0123456789abcdef", time, cluster: "c", complete: false, bytes: 3 << 20, addedBytes: 1024 }];
  const status = JSON.stringify({ repository: "s3://b/p", backups, lastBackup: { time, error: "<b>node-2</b>" } });
  run("kubectl", ["-n", "kube-system", "create", "configmap", "corten-backups", `--from-literal=status=${status}`]);
  try {
    await expect(row(page, "01234567")).toContainText(/Partial.*MiB/);
    await expect(page.getByText("The last backup failed: <b>node-2</b>")).toBeVisible();
  } finally {
    run("kubectl", ["-n", "kube-system", "delete", "configmap", "corten-backups"]);
  }
});

test("images and Docker containers are listed", async ({ admin: page }) => {
  await open(page, "/images");
  await expect(row(page, "busybox").first()).toContainText(/[KM]iB/);
  const id = run("docker", ["create", "--name", "standalone", "busybox", "true"]);
  try {
    await open(page, "/containers");
    await expect(row(page, "standalone")).toContainText("Created");
  } finally {
    run("docker", ["rm", id]);
  }
});

test("a Secret's values are hidden until asked for", async ({ admin: page }) => {
  await open(page, "/r/secrets/shop/db");
  await expect(page.getByRole("region", { name: "Data" })).toContainText("password");
  await expect(page.getByRole("main")).not.toContainText("not-a-real-password");
  await page.getByLabel("Show values").check();
  await expect(page.getByRole("main")).toContainText("not-a-real-password");
});

test("the keyboard reaches an object", async ({ admin: page }) => {
  await page.keyboard.type("gd");
  await expect(row(page, "web")).toBeVisible();
  await page.keyboard.type("jj");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("mailer");
  await page.keyboard.press("Control+k");
  await page.keyboard.type("db-0");
  await expect(page.getByRole("option", { name: /db-0/ })).toBeVisible();
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("db-0");
});

test("language and theme are remembered", async ({ admin: page }) => {
  await page.getByLabel("Theme").selectOption("dark");
  await page.getByLabel("Language").selectOption("zh");
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("概览");
  await open(page, "/r/pods");
  await expect(page.getByRole("columnheader", { name: "状态" })).toBeVisible();
  await expect(page.locator("html")).toHaveAttribute("lang", "zh-CN");
  await expect(page.locator("body")).toHaveCSS("background-color", "rgb(19, 17, 16)");
});

for (const colorScheme of ["light", "dark"]) {
  test(`axe finds no violation in the ${colorScheme} theme`, async ({ admin: page }) => {
    test.slow();
    await page.emulateMedia({ colorScheme });
    const workload = ["", "/rollout", "/metrics", "/logs", "/events", "/history", "/yaml"].map(
      (tab) => `/r/deployments.apps/shop/mailer${tab}`,
    );
    const pages = [
      "/overview",
      "/map",
      "/logs",
      "/events",
      "/history",
      "/images",
      "/containers",
      "/backups",
      "/kinds",
      "/applications",
      "/servers",
      "/settings",
      "/r/ingresses.networking.k8s.io/shop/storefront",
      "/apply",
      "/r/pods",
    ];
    for (const path of [...pages, ...workload, `/r/pods/shop/${firstPod("web")}/shell`]) {
      await open(page, path);
      await expect(page.getByRole("heading", { level: 1 })).toBeVisible();
      await expectAccessible(page);
    }
    await button(page, "Keyboard shortcuts").click();
    await expectAccessible(page);
    await button(page, "Close").click();
    await page.getByRole("button", { name: "Go to…" }).click();
    await expectAccessible(page);
    await page.keyboard.press("Escape");
    await button(page, "Sign out").click();
    await expect(page.getByRole("heading", { name: "Sign in to Corten" })).toBeVisible();
    await expectAccessible(page);
  });
}
