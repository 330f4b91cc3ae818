// The services of compose projects.

import { briefMetadata, projection, useCollection } from "../../api/live";
import { DEPLOYMENTS, JOBS, REPLICA_SETS, type Resource } from "../../api/resources";
import type { Job, Metadata, Workload } from "../../api/types";
import { jobHealth, replicas, workloadHealth, type Health } from "../../lib/health";

export const PROJECT = "compose.corten.dev/project";
const SERVICES = `${PROJECT},compose.corten.dev/service,!compose.corten.dev/one-off`;

export interface ComposeService {
  metadata: Metadata;
  resource: Resource;
  project: string;
  name: string;
  image: string;
  health: Health;
}

function describe(
  resource: Resource,
  { metadata, spec: { template } }: Workload | Job,
  health: Health,
): ComposeService {
  const annotations = template.metadata?.annotations;
  return {
    metadata: briefMetadata(metadata),
    resource,
    project: metadata.labels?.[PROJECT] ?? "",
    name: annotations?.["compose.corten.dev/service-name"] ?? metadata.name,
    image: annotations?.["compose.corten.dev/image"] ?? template.spec.containers[0]?.image ?? "",
    health,
  };
}

const JOB_SERVICES = projection((job: Job) => describe(JOBS, job, jobHealth(job)));
const DEPLOYED_SERVICES = projection((deployment: Workload) =>
  describe(
    DEPLOYMENTS,
    deployment,
    replicas(deployment).desired === 0 ? { text: "Stopped", tone: "neutral" } : workloadHealth(deployment),
  ),
);
const EXITS = projection((set: Workload) => ({
  metadata: briefMetadata(set.metadata),
  hasExited: set.metadata.annotations?.["corten.dev/finished-pods"]?.split(",").length === replicas(set).desired,
}));

export function useServices(namespace: string): { services?: ComposeService[]; error?: Error } {
  const selection = { namespace, labelSelector: SERVICES };
  const deployments = useCollection(DEPLOYMENTS, selection, DEPLOYED_SERVICES);
  const jobs = useCollection(JOBS, selection, JOB_SERVICES);
  const sets = useCollection(REPLICA_SETS, selection, EXITS).items;
  const exited = new Set(
    sets?.filter(({ hasExited }) => hasExited).map(({ metadata }) => metadata.ownerReferences?.[0]?.uid),
  );
  const withExit = (service: ComposeService): ComposeService =>
    exited.has(service.metadata.uid) ? { ...service, health: { text: "Exited", tone: "neutral" } } : service;
  return {
    services: jobs.items && deployments.items?.map(withExit).concat(jobs.items),
    error: deployments.error ?? jobs.error,
  };
}
