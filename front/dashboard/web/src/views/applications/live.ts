// The live objects of applications.

import { useMemo } from "react";
import { errorCode } from "../../api/client";
import { briefMetadata, projection, useCollection, useObjects } from "../../api/live";
import { CONFIG_MAPS, CRON_JOBS, DEPLOYMENTS, INGRESSES, JOBS, REPLICA_SETS, type Resource } from "../../api/resources";
import type { CronJob, Ingress, Job, Metadata, PodTemplate, Workload } from "../../api/types";
import { jobHealth, replicas, workloadHealth, type Health } from "../../lib/health";
import { APPLICATION, PROJECT, assemble, parseReleases, type Application, type ComposeService } from "./model";

const SERVICES = `${PROJECT},compose.corten.dev/service,!compose.corten.dev/one-off`;

function describe(resource: Resource, metadata: Metadata, template: PodTemplate, health: Health): ComposeService {
  const annotations = template.metadata?.annotations;
  const [container] = template.spec.containers;
  return {
    metadata: briefMetadata(metadata),
    resource,
    name: annotations?.["compose.corten.dev/service-name"] ?? metadata.name,
    image: annotations?.["compose.corten.dev/image"] ?? container?.image ?? "",
    health,
    variables: container?.env?.map(({ name }) => name) ?? [],
  };
}

function idle(text: string): Health {
  return { text, tone: "neutral" };
}

const DEPLOYED_SERVICES = projection((deployment: Workload) => {
  const health = replicas(deployment).desired === 0 ? idle("Stopped") : workloadHealth(deployment);
  return describe(DEPLOYMENTS, deployment.metadata, deployment.spec.template, health);
});
const JOB_SERVICES = projection((job: Job) => {
  const isRolledBack = job.metadata.annotations?.["compose.corten.dev/rolled-back"] !== undefined;
  return describe(JOBS, job.metadata, job.spec.template, isRolledBack ? idle("Rolled back") : jobHealth(job));
});
const SCHEDULED_SERVICES = projection(({ metadata, spec }: CronJob) =>
  describe(CRON_JOBS, metadata, spec.jobTemplate.spec.template, idle(spec.suspend ? "Suspended" : "Scheduled")),
);
const EXITS = projection((set: Workload) => ({
  metadata: briefMetadata(set.metadata),
  hasExited: set.metadata.annotations?.["corten.dev/finished-pods"]?.split(",").length === replicas(set).desired,
}));
const RELEASE_LOGS = projection(
  ({ metadata, data }: { metadata: Metadata; data?: Partial<Record<string, string>> }) => ({
    metadata: briefMetadata(metadata),
    releases: parseReleases(data?.["v1.json"]),
  }),
);

/** The applications of a namespace, or of all if it is empty. */
export function useApplications(namespace: string): { applications?: Application[]; error?: Error } {
  const selection = { namespace, labelSelector: SERVICES };
  const deployments = useCollection(DEPLOYMENTS, selection, DEPLOYED_SERVICES);
  const jobs = useCollection(JOBS, selection, JOB_SERVICES);
  const cronJobs = useCollection(CRON_JOBS, selection, SCHEDULED_SERVICES);
  const sets = useCollection(REPLICA_SETS, selection, EXITS);
  const ingresses = useObjects<Ingress>(INGRESSES, { namespace, labelSelector: PROJECT });
  const logs = useCollection(CONFIG_MAPS, { namespace, labelSelector: APPLICATION }, RELEASE_LOGS);
  return useMemo(() => {
    // A role that covers the Deployments still shows the applications, without the parts that it lacks.
    const parts = [deployments, ...[jobs, cronJobs, sets, ingresses, logs].filter((it) => errorCode(it.error) !== 403)];
    const error = parts.find((part) => part.error)?.error;
    if (parts.some(({ items }) => items === undefined)) return { error };
    const exited = new Set(
      sets.items?.filter(({ hasExited }) => hasExited).map(({ metadata }) => metadata.ownerReferences?.[0]?.uid),
    );
    const services = [deployments, jobs, cronJobs]
      .flatMap(({ items = [] }) => items)
      .map((service) => (exited.has(service.metadata.uid) ? { ...service, health: idle("Exited") } : service));
    return { applications: assemble(services, ingresses.items ?? [], logs.items ?? []), error };
  }, [deployments, jobs, cronJobs, sets, ingresses, logs]);
}
