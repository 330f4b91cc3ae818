import { expect, test } from "vitest";
import type { Ingress, Metadata } from "../../api/types";
import type { Health } from "../../lib/health";
import { APPLICATION, PROJECT, addresses, assemble, parseReleases, readiness, type ComposeService } from "./model";

const RELEASE = { number: 1, time: "2026-01-01T00:00:00Z", author: "dev", change: "deploy", restorable: false };
const READY: Health = { text: "1/1", tone: "ok" };

function metadata(namespace: string, project: string, label = PROJECT): Metadata {
  return { namespace, name: project, uid: "", resourceVersion: "", labels: { [label]: project } };
}

function service(namespace: string, project: string, health: Health = READY): ComposeService {
  return { metadata: metadata(namespace, project), health } as ComposeService;
}

test("applications are told apart by namespace and name", () => {
  const services = [service("a", "web"), service("a", "blog"), service("b", "web"), service("a", "web")];
  const found = assemble(services, [], [{ metadata: metadata("b", "web", APPLICATION), releases: [RELEASE] }]);
  expect(found.map((it) => [it.namespace, it.name, it.services.length, it.releases.length])).toEqual([
    ["a", "web", 2, 0],
    ["a", "blog", 1, 0],
    ["b", "web", 1, 1],
  ]);
});

test("only the services that should run count for readiness", () => {
  const of = (...states: Health[]): string[] =>
    assemble(
      states.map((state) => service("a", "web", state)),
      [],
      [],
    ).map((it) => readiness(it).text);
  const scheduled: Health = { text: "Scheduled", tone: "neutral" };
  expect(of(READY, scheduled, { text: "0/1", tone: "error" })).toEqual(["1/2"]);
  expect(of(scheduled)).toEqual(["Scheduled"]);
  expect(of({ text: "Exited", tone: "neutral" })).toEqual(["Stopped"]);
});

test("malformed releases are left out", () => {
  for (const text of [undefined, "", "{", "{}", "null"]) expect(parseReleases(text)).toEqual([]);
  expect(parseReleases(JSON.stringify([null, 3, { ...RELEASE, author: {} }, RELEASE]))).toEqual([RELEASE]);
});

test("redirects follow the addresses that are served", () => {
  const ingress = (host: string, annotations = {}): Ingress =>
    ({
      metadata: { ...metadata("a", "web"), annotations },
      spec: { rules: [{ host, http: { paths: [{ path: "/", backend: {} }] } }] },
    }) as Ingress;
  const redirect = ingress("www.a.test", { "ingress.corten.dev/permanent-redirect": "https://a.test$request_uri" });
  const found = assemble([], [redirect, ingress("a.test")], []).flatMap(addresses);
  expect(found.map(({ text, redirect }) => [text, redirect])).toEqual([
    ["http://a.test/", undefined],
    ["http://www.a.test/", "https://a.test"],
  ]);
});
