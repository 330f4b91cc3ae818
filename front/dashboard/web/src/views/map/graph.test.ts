import { expect, test } from "vitest";
import { buildGraph, layOut, related } from "./graph";

const pod = (name, app, namespace = "shop", tone = "ok") => ({
  metadata: {
    name,
    namespace,
    labels: { app, "pod-template-hash": "abc" },
    ownerReferences: [{ kind: "ReplicaSet", name: `${app}-abc`, controller: true }],
  },
  node: "n1",
  health: { tone },
});
const backend = (name) => ({ backend: { service: { name } } });
const graph = buildGraph({
  ingresses: [
    {
      metadata: { name: "site", namespace: "shop" },
      spec: { rules: [{ http: { paths: [backend("web"), backend("gone")] } }] },
    },
  ],
  services: [{ metadata: { name: "web", namespace: "shop" }, spec: { selector: { app: "web" } } }],
  pods: [pod("a", "web"), pod("b", "web", "shop", "error"), pod("c", "web", "other")],
  nodes: [],
});

test("a Service reaches only the pods of its namespace", () => {
  expect([...related(graph, ["shop/web/Service"])].sort()).toEqual([
    "/n1/Node",
    "shop/site/Ingress",
    "shop/web/Deployment",
    "shop/web/Service",
  ]);
});

test("missing back ends and unready pods are marked", () => {
  const tones = Object.fromEntries(graph.vertices.map(({ id, tone }) => [id, tone]));
  expect(tones).toMatchObject({
    "shop/gone/Service": "error",
    "shop/web/Service": "warning",
    "shop/site/Ingress": "warning",
    "other/web/Deployment": "ok",
  });
});

test("no two vertices share a place", () => {
  const rows = layOut(graph);
  expect(new Set(graph.vertices.map(({ id, column }) => `${column} ${rows.get(id)}`)).size).toBe(graph.vertices.length);
});
