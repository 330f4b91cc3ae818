// The kinds that the server serves, custom ones included.

import { useQuery, type UseQueryResult } from "@tanstack/react-query";
import { request } from "./client";
import { resourceId, type DiscoveredResource } from "./resources";

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

interface ResourceDiscovery {
  resource: string;
  responseKind?: { kind: string };
  scope: string;
  verbs: string[];
  shortNames?: string[];
  subresources?: { subresource: string }[];
}

interface GroupDiscovery {
  metadata: { name?: string };
  versions?: { version: string; resources?: ResourceDiscovery[] }[];
}

/** Returns each listable resource in its preferred version. */
export async function discover(): Promise<DiscoveredResource[]> {
  const documents = await Promise.all(
    ["/api", "/apis"].map((path) => request<{ items: GroupDiscovery[] }>(path, { accept: AGGREGATED })),
  );
  const found = new Map<string, DiscoveredResource>();
  for (const { metadata, versions = [] } of documents.flatMap(({ items }) => items)) {
    for (const { version, resources = [] } of versions) {
      for (const { resource, responseKind, scope, verbs, shortNames = [], subresources = [] } of resources) {
        const names = { group: metadata.name ?? "", plural: resource };
        if (!responseKind || !verbs.includes("list") || found.has(resourceId(names))) continue;
        found.set(resourceId(names), {
          ...names,
          version,
          kind: responseKind.kind,
          namespaced: scope === "Namespaced",
          verbs,
          shortNames,
          subresources: subresources.map(({ subresource }) => subresource),
        });
      }
    }
  }
  return [...found.values()];
}

/** `isFresh` asks the server again when the component mounts, to find kinds that were just defined. */
export function useDiscovery(isFresh = false): UseQueryResult<DiscoveredResource[]> {
  return useQuery({ queryKey: ["discovery"], queryFn: discover, staleTime: isFresh ? 0 : 300_000 });
}
