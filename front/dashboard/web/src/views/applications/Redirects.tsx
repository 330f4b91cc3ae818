// The addresses that lead to an application's pages.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Redirect } from "wouter";
import { request } from "../../api/client";
import { CONFIG_MAPS, DEPLOYMENTS, apiPath, type Resource } from "../../api/resources";
import { Loaded, Loading } from "../../components/States";
import { selectedNamespace } from "../../lib/preferences";
import { useStore } from "../../lib/store";
import { useApplications } from "./live";
import { APPLICATION, PROJECT, applicationPage } from "./model";

/** The dashboard opens on the applications, or on the overview if there are none or they cannot be listed. */
export function HomeRedirect(): ReactNode {
  const namespace = useStore(selectedNamespace);
  const exists = (resource: Resource, labelSelector: string): Promise<boolean> =>
    request<{ items: unknown[] }>(apiPath(resource, namespace), { query: { labelSelector, limit: 1 } }).then(
      ({ items }) => items.length > 0,
      () => false,
    );
  const { data: found } = useQuery({
    queryKey: ["has applications", namespace],
    queryFn: () => Promise.all([exists(DEPLOYMENTS, PROJECT), exists(CONFIG_MAPS, APPLICATION)]),
    gcTime: 0,
  });
  return found ? <Redirect to={found.includes(true) ? "/applications" : "/overview"} replace /> : <Loading />;
}

/** `/compose/NAMESPACE` names no application. It leads to the only one there, or to the one that is named alike. */
export function ComposeRedirect({ namespace, tab }: { namespace: string; tab?: string }): ReactNode {
  const { applications, error } = useApplications(namespace);
  return (
    <Loaded data={applications} error={error}>
      {(all) => {
        const found = all.length === 1 ? all[0] : all.find(({ name }) => name === namespace);
        return <Redirect to={found ? applicationPage(found) + (tab ? `/${tab}` : "") : "/applications"} replace />;
      }}
    </Loaded>
  );
}
