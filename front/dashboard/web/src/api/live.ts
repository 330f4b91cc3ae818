// React hooks for live collections and objects.

import { useQuery } from "@tanstack/react-query";
import { useEffect, useMemo } from "react";
import { useStore } from "../lib/store";
import { errorCode, request } from "./client";
import { Collection, type Format, type Payload, type Snapshot } from "./collection";
import { apiPath, apiVersionOf, type Resource } from "./resources";
import type { KubeObject, Metadata } from "./types";

export interface Selection {
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

/** A format that keeps only what `project` returns of each object. Create it once, outside components. */
// eslint-disable-next-line @typescript-eslint/no-unnecessary-type-parameters -- `Source` names what the server sends
export function projection<Source, T>(project: (object: Source) => T): Format<T> {
  return {
    decode: (payload) => ("items" in payload ? ((payload.items ?? []) as Source[]) : [payload as Source]).map(project),
  };
}

/** The metadata that lists need. Annotations and managed fields are most of an object's size. */
export function briefMetadata(metadata: Metadata): Metadata {
  return { ...metadata, annotations: undefined, managedFields: undefined };
}

export interface Row {
  metadata: Metadata;
  cells: unknown[];
}

/** The columns that `kubectl get` shows, for any kind. */
export const TABLE: Format<Row> = {
  accept: "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
  decode: (payload: Payload & { rows?: { cells: unknown[]; object: KubeObject }[] | null; items?: KubeObject[] }) =>
    "rows" in payload
      ? (payload.rows ?? []).map(({ cells, object }) => ({ cells, metadata: briefMetadata(object.metadata) }))
      : (payload.items ?? [payload as KubeObject]).map(({ metadata }) => ({
          cells: [],
          metadata: briefMetadata(metadata),
        })),
};

export function useCollection<T extends { metadata: Metadata }>(
  resource: Resource,
  { namespace, labelSelector, fieldSelector }: Selection,
  format: Format<T>,
): Snapshot<T> {
  const path = apiPath(resource, namespace);
  const collection = useMemo(
    () => new Collection(path, { labelSelector, fieldSelector }, format),
    [path, labelSelector, fieldSelector, format],
  );
  useEffect(() => {
    const controller = new AbortController();
    void collection.run(controller.signal);
    return () => controller.abort();
  }, [collection]);
  return useStore(collection);
}

const WHOLE = projection((object: { metadata: Metadata }) => object);

export function useObjects<T extends { metadata: Metadata }>(resource: Resource, selection: Selection): Snapshot<T> {
  return useCollection(resource, selection, WHOLE) as Snapshot<T>;
}

export interface LiveObject {
  /** Undefined while loading, and null if the object does not exist. */
  object?: KubeObject | null;
  error?: Error;
}

export function useObject(resource: Resource, namespace: string | undefined, name: string): LiveObject {
  const fieldSelector = `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`;
  const { items, error } = useObjects<KubeObject>(resource, { namespace, fieldSelector });
  // A role may grant `get` without `list` and `watch`.
  const isPolled = errorCode(error) === 403;
  const path = apiPath(resource, namespace, name);
  const polled = useQuery({
    queryKey: [path],
    queryFn: () => request<KubeObject>(path),
    enabled: isPolled,
    refetchInterval: 5000,
  });
  const found = items?.[0];
  const object = useMemo(
    () => found && { ...found, apiVersion: apiVersionOf(resource), kind: resource.kind },
    [found, resource],
  );
  if (isPolled) return { object: polled.data, error: polled.error ?? undefined };
  return { object: items && (object ?? null), error };
}
