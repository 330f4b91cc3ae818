// API resources: their URLs on the server and in the dashboard.

import type { Ref } from "./types";

export interface Resource {
  group: string;
  version: string;
  plural: string;
  kind: string;
  namespaced: boolean;
}

export interface DiscoveredResource extends Resource {
  shortNames: string[];
  verbs: string[];
  subresources: string[];
}

function builtIn(group: string, plural: string, kind: string, namespaced = true): Resource {
  return { group, version: "v1", plural, kind, namespaced };
}

export const PODS = builtIn("", "pods", "Pod");
export const NODES = builtIn("", "nodes", "Node", false);
export const NAMESPACES = builtIn("", "namespaces", "Namespace", false);
export const SERVICES = builtIn("", "services", "Service");
export const CONFIG_MAPS = builtIn("", "configmaps", "ConfigMap");
export const SECRETS = builtIn("", "secrets", "Secret");
export const CLAIMS = builtIn("", "persistentvolumeclaims", "PersistentVolumeClaim");
export const VOLUMES = builtIn("", "persistentvolumes", "PersistentVolume", false);
export const EVENTS = builtIn("", "events", "Event");
export const DEPLOYMENTS = builtIn("apps", "deployments", "Deployment");
export const STATEFUL_SETS = builtIn("apps", "statefulsets", "StatefulSet");
export const DAEMON_SETS = builtIn("apps", "daemonsets", "DaemonSet");
export const REPLICA_SETS = builtIn("apps", "replicasets", "ReplicaSet");
export const CONTROLLER_REVISIONS = builtIn("apps", "controllerrevisions", "ControllerRevision");
export const JOBS = builtIn("batch", "jobs", "Job");
export const CRON_JOBS = builtIn("batch", "cronjobs", "CronJob");
export const GATEWAYS = builtIn("gateway.networking.k8s.io", "gateways", "Gateway");
export const INGRESSES = builtIn("networking.k8s.io", "ingresses", "Ingress");
export const NETWORK_POLICIES = builtIn("networking.k8s.io", "networkpolicies", "NetworkPolicy");

/** The name that kubectl accepts, such as `pods` or `deployments.apps`. */
export function resourceId({ group, plural }: Pick<Resource, "group" | "plural">): string {
  return group ? `${plural}.${group}` : plural;
}

export function apiVersionOf({ group, version }: Resource): string {
  return group ? `${group}/${version}` : version;
}

export function apiPath(resource: Resource, namespace?: string, name?: string): string {
  const scope = resource.namespaced && namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  const collection = `/${resource.group ? "apis" : "api"}/${apiVersionOf(resource)}${scope}/${resource.plural}`;
  return name === undefined ? collection : `${collection}/${encodeURIComponent(name)}`;
}

/** Takes the place of the namespace in the page of a cluster-scoped object. */
export const NO_NAMESPACE = "_";

export function listPage(resource: Resource): string {
  return `/r/${resourceId(resource)}`;
}

export function objectPage(resource: Resource, { namespace, name }: Pick<Ref, "namespace" | "name">): string {
  const scope = resource.namespaced && namespace ? encodeURIComponent(namespace) : NO_NAMESPACE;
  return `${listPage(resource)}/${scope}/${encodeURIComponent(name)}`;
}

/** Whether a reference is to the cluster itself, which has findings but is no API object. */
export function isCluster({ apiVersion, kind }: Ref): boolean {
  return apiVersion === "corten.dev/v1" && kind === "Cluster";
}

export function findByKind<R extends Resource>(
  resources: R[] | undefined,
  { apiVersion, kind }: Pick<Ref, "apiVersion" | "kind">,
): R | undefined {
  const group = apiVersion.slice(0, Math.max(apiVersion.indexOf("/"), 0));
  return resources?.find((resource) => resource.group === group && resource.kind === kind);
}
