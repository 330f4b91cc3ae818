// The pages of routes, claims, CronJobs, servers and settings.

import type { Page, TestInfo } from "@playwright/test";
import {
  CLAIM_SPEC,
  button,
  confirm,
  expect,
  kubectl,
  open,
  origin,
  podSpec,
  region,
  row,
  run,
  signIn,
  signInLink,
  test,
} from "./cluster.js";

const signInAsGuest = (page: Page): Promise<void> => signIn(page, signInLink("--as", "guest"));

/** Creates the TLS Secret `site`. */
function createCertificate(host: string, info: TestInfo): void {
  const key = info.outputPath("key.pem");
  const certificate = info.outputPath("certificate.pem");
  const options = `req -x509 -newkey rsa:2048 -nodes -days 60 -subj /CN=TestIssuer -addext subjectAltName=DNS:${host}`;
  run("openssl", [...options.split(" "), "-keyout", key, "-out", certificate]);
  run("kubectl", ["-n", "scratch", "create", "secret", "tls", "site", "--key", key, "--cert", certificate]);
}

test("an Ingress shows its link, certificate and traffic", async ({ page, scratch, request }, info) => {
  const host = "site.example.com";
  createCertificate(host, info);
  scratch.create("v1", "Pod", "site", podSpec("httpd -f -p 80"));
  scratch.kubectl("expose pod site --port=80");
  scratch.kubectl(`create ingress site --rule=${host}/*=site:80,tls=site --rule=${host}/broken*=absent:80`);
  await signInAsGuest(page);
  await open(page, "/r/ingresses.networking.k8s.io/scratch/site");
  await expect(region(page, "Routes").getByRole("link").first()).toHaveAttribute("href", `https://${host}/`);
  await expect(region(page, "Certificates")).toContainText(/TestIssuer.*Days left: 59/);
  const errorsAfterRequests = async (): Promise<string> => {
    for (const path of ["/", "/broken"])
      await request.get(`https://${new URL(origin()).hostname}${path}`, { headers: { host } });
    return (await page.getByRole("figure", { name: "Errors" }).allTextContents()).join();
  };
  await expect.poll(errorsAfterRequests, { timeout: 75_000 }).toMatch(/5xx[0.]*[1-9]/);
  await expect(page.getByRole("figure", { name: "Request rate" })).toContainText(/Total[0.]*[1-9]/);
  await expect(page.getByRole("figure", { name: "Latency" })).toContainText(/Mean[\d.]+ m?s/);
});

test("an HTTPRoute shows the link and certificate of its listener", async ({ admin: page, scratch }, info) => {
  createCertificate("site.example.com", info);
  const group = "gateway.networking.k8s.io";
  const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
  const kinds = { gatewayclasses: "GatewayClass", gateways: "Gateway", httproutes: "HTTPRoute" };
  const items = Object.entries(kinds).map(([plural, kind]) => ({
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: `${plural}.${group}`, annotations: { "api-approved.kubernetes.io": "unapproved" } },
    spec: {
      group,
      scope: kind === "GatewayClass" ? "Cluster" : "Namespaced",
      names: { kind, plural },
      versions: [{ name: "v1", served: true, storage: true, schema, subresources: { status: {} } }],
    },
  }));
  const definitions = JSON.stringify({ apiVersion: "v1", kind: "List", items });
  kubectl("create -f -", definitions);
  try {
    kubectl("wait --for=condition=Established -f -", definitions);
    scratch.create(`${group}/v1`, "Gateway", "public", {
      gatewayClassName: "corten",
      listeners: [{ name: "https", protocol: "HTTPS", port: 8443, tls: { certificateRefs: [{ name: "site" }] } }],
    });
    scratch.create(`${group}/v1`, "HTTPRoute", "site", {
      parentRefs: [{ name: "public" }],
      hostnames: ["site.example.com"],
      rules: [{ backendRefs: [{ name: "site", port: 80 }] }],
    });
    scratch.kubectl("wait --for=jsonpath={.status.parents} httproute/site");
    await open(page, `/r/httproutes.${group}/scratch/site`);
    await expect(region(page, "Routes").getByRole("link")).toHaveText([
      "https://site.example.com:8443/",
      "Service/site",
    ]);
    await expect(region(page, "Certificates")).toContainText(/TestIssuer.*Days left: 59/);
    await expect(region(page, "Traffic")).toContainText("No samples");
  } finally {
    kubectl("delete -f -", definitions);
  }
});

test("a claim shows its size and usage", async ({ page, scratch }) => {
  test.slow();
  scratch.create("v1", "PersistentVolumeClaim", "data", CLAIM_SPEC);
  scratch.create("v1", "Pod", "writer", podSpec("dd if=/dev/urandom of=/data/file bs=1M count=4; sleep 600", "data"));
  await signInAsGuest(page);
  await open(page, "/r/persistentvolumeclaims/scratch/data");
  await expect(region(page, "Details")).toContainText("Size8 MiB");
  await expect(page.getByRole("meter", { name: "Used" })).toHaveAttribute("aria-valuenow", "50", { timeout: 180_000 });
  await expect(page.locator(".meters")).toContainClass("ok");
  scratch.kubectl("exec writer -- dd if=/dev/urandom of=/data/more bs=1M count=8");
  await expect(page.locator(".finding.warning")).toContainText("larger than claimed", { timeout: 90_000 });
  await expect(page.locator(".meters")).toContainClass("warning");
});

test("a CronJob is run, suspended and resumed, and a viewer only reads its logs", async ({ admin: page, scratch }) => {
  const name = "longest-name-".repeat(4).replace(/-$/, "x");
  const template = { spec: { ...podSpec("echo report sent"), restartPolicy: "Never" } };
  scratch.create("batch/v1", "CronJob", name, { schedule: "0 0 29 2 *", jobTemplate: { spec: { template } } });
  await open(page, `/r/cronjobs.batch/scratch/${name}`);
  await expect(region(page, "Details")).toContainText("Schedule0 0 29 2 *Last scheduledNever");
  await button(page, "Run now").click();
  await confirm(page, "Run now");
  await expect(row(page, "-manual-")).toContainText("Complete");
  for (const verb of ["Suspend", "Resume"]) {
    await button(page, verb).click();
    await confirm(page, verb);
    expect(scratch.kubectl(`get cronjob ${name} -o jsonpath={.spec.suspend}`)).toBe(String(verb === "Suspend"));
  }
  await signInAsGuest(page);
  await open(page, `/r/cronjobs.batch/scratch/${name}/logs`);
  await expect(page.getByRole("log")).toContainText("report sent");
  await expect(page.getByRole("button", { name: /Run now|Suspend/ })).toHaveCount(0);
});

test("the servers are listed with their roles", async ({ admin: page }) => {
  await page.getByRole("link", { name: "Servers", exact: true }).click();
  await expect(row(page, "node-1")).toContainText("leader");
  await expect(row(page, "node-2")).toHaveCount(0);
});

test("the overview shows the quorum and the risks", async ({ admin: page }) => {
  await page.getByText("Risks that cause no failure yet").click();
  await expect(page.locator(".risks .finding").first()).toContainText("Next step:");
  await page.getByRole("link", { name: /Servers available/ }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Servers");
  await expect(page.getByRole("link", { name: /Servers available/ })).toContainText("1 / 1Failures tolerated: 0");
});

test("a setting is validated, changed and reset", async ({ admin: page }) => {
  const stored = (): string => run("corten", ["config", "get", "snapshot-retention"]);
  await open(page, "/settings");
  await page.getByRole("searchbox").fill("snapshot-retention");
  await button(page, "Edit").click();
  await page.getByLabel("New value").fill("many");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("many");
  await page.getByLabel("New value").fill("17");
  await confirm(page, "Save");
  await expect(row(page, "snapshot-retention")).toContainText("17");
  expect(stored()).toMatch(/^snapshot-retention +17 /m);
  await button(page, "Edit").click();
  await page.getByLabel("Use the default").check();
  await confirm(page, "Save");
  expect(stored()).toMatch(/^snapshot-retention +10 /m);
});

test("a reader of nodes and settings gets no controls for them", async ({ page }) => {
  kubectl("create clusterrole auditor --verb=get,list,watch --resource=nodes,pods,configmaps");
  kubectl("create clusterrolebinding auditor --clusterrole=auditor --user=auditor");
  try {
    await signIn(page, signInLink("--as", "auditor"));
    for (const [path, verb] of [
      ["/r/nodes/_/node-1", '"patch"'],
      ["/settings", "corten-config"],
    ]) {
      const reviewed = page.waitForResponse((response) => response.request().postData()?.includes(verb) ?? false);
      await open(page, path);
      await reviewed;
      await expect(page.getByRole("table").first()).toBeVisible();
      await expect(page.getByRole("button", { name: /^(Cordon|Drain|Edit)$/ })).toHaveCount(0);
    }
    await open(page, "/servers");
    await expect(page.getByRole("alert")).toContainText("You do not have permission");
  } finally {
    kubectl("delete clusterrole,clusterrolebinding auditor");
  }
});
