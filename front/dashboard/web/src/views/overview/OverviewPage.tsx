// The health and capacity of the cluster.

import { useQuery } from "@tanstack/react-query";
import { CircleCheck, CircleHelp } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { errorCode, request } from "../../api/client";
import type { Snapshot } from "../../api/collection";
import { briefMetadata, projection, useCollection } from "../../api/live";
import { DEPLOYMENTS, NODES, PODS, isCluster, listPage, type Resource } from "../../api/resources";
import type { KubeNode, Pod, Quantities, Workload } from "../../api/types";
import { Card, Page } from "../../components/Layout";
import { Empty, Loaded } from "../../components/States";
import { Badge, Meter, ObjectLink } from "../../components/Values";
import { t, translate } from "../../i18n";
import { formatBytes, formatCores, parseQuantity } from "../../lib/format";
import { nodeHealth, podHealth, replicas } from "../../lib/health";
import { selectedNamespace } from "../../lib/preferences";
import { useStore } from "../../lib/store";
import { EventTable } from "../Events";
import { BRIEF_CHARTS, Metrics } from "../Metrics";
import { QuorumStat } from "../Servers";
import { Incomplete, Prose, Risks, useWhy, type Report } from "../Why";
import { podRequest, sum } from "./capacity";

const NODE_METRICS = "/apis/metrics.k8s.io/v1beta1/nodes";
const ACTIVE = "status.phase!=Succeeded,status.phase!=Failed";
const MAX_PROBLEMS = 100;

const POD_SUMMARIES = projection((pod: Pod) => ({
  metadata: briefMetadata(pod.metadata),
  isReady: podHealth(pod).tone === "ok",
  isScheduled: Boolean(pod.spec.nodeName),
  cpu: podRequest(pod.spec, "cpu"),
  memory: podRequest(pod.spec, "memory"),
}));
const NODE_SUMMARIES = projection((node: KubeNode) => ({
  metadata: briefMetadata(node.metadata),
  isReady: nodeHealth(node).tone !== "error",
  allocatable: node.status?.allocatable,
}));
const DEPLOYMENT_SUMMARIES = projection((deployment: Workload) => ({
  metadata: briefMetadata(deployment.metadata),
  isReady: replicas(deployment).ready >= replicas(deployment).desired,
}));

function Readiness({
  label,
  resource,
  snapshot: { items, error },
}: {
  label: string;
  resource: Resource;
  snapshot: Snapshot<{ isReady: boolean }>;
}): ReactNode {
  const ready = items?.filter(({ isReady }) => isReady).length;
  const unknown = errorCode(error) === 403 ? t("No permission") : t("Unavailable");
  return (
    <Link href={listPage(resource)} className={`card stat ${items ? (ready === items.length ? "ok" : "warning") : ""}`}>
      <span>{label}</span>
      <strong>
        {items ? (
          <>
            {ready}
            <small> / {items.length}</small>
          </>
        ) : (
          <small>{error ? unknown : "…"}</small>
        )}
      </strong>
    </Link>
  );
}

function Problems({
  report: { items, incomplete: failures = [], unknown = [], risks },
}: {
  report: Report;
}): ReactNode {
  const names = unknown.map(({ kind, namespace, name }) => `${kind} ${namespace ? `${namespace}/` : ""}${name}`);
  const incomplete = failures.length > 0 ? failures : names;
  return (
    <>
      {items.length === 0 && (
        <Empty
          icon={incomplete.length > 0 ? CircleHelp : CircleCheck}
          title={incomplete.length > 0 ? t("No problems in what could be checked") : t("Everything is healthy")}
        />
      )}
      <ul className="problems">
        {items.slice(0, MAX_PROBLEMS).map(({ object, findings }) => (
          <li key={`${object.kind}/${object.namespace ?? ""}/${object.name}`}>
            <div className="row">
              <ObjectLink to={object} />
              <span className="muted">{object.namespace}</span>
              <span className="spacer" />
              {findings[0] ? (
                <Badge text={translate(findings[0].cause)} tone={findings[0].severity} />
              ) : (
                <Badge text={t("Unknown")} tone="neutral" />
              )}
            </div>
            {findings.slice(0, isCluster(object) ? undefined : 1).map(({ summary }, index) => (
              <p key={index} className="muted">
                <Prose text={summary} />
              </p>
            ))}
          </li>
        ))}
        {items.length > MAX_PROBLEMS && (
          <li className="muted">{t("{count} more are not shown.", { count: items.length - MAX_PROBLEMS })}</li>
        )}
      </ul>
      <Incomplete reasons={incomplete} />
      <Risks risks={risks} />
    </>
  );
}

export function OverviewPage(): ReactNode {
  const namespace = useStore(selectedNamespace);
  const nodes = useCollection(NODES, {}, NODE_SUMMARIES);
  const pods = useCollection(PODS, { namespace, fieldSelector: ACTIVE }, POD_SUMMARIES);
  const deployments = useCollection(DEPLOYMENTS, { namespace }, DEPLOYMENT_SUMMARIES);
  const why = useWhy({ namespace });
  const usage = useQuery({
    queryKey: [NODE_METRICS],
    queryFn: () => request<{ items: { usage: Quantities }[] }>(NODE_METRICS),
    refetchInterval: 15_000,
  }).data?.items;
  const scheduled = pods.items?.filter(({ isScheduled }) => isScheduled);
  const meter = (
    label: string,
    name: string,
    value: number | undefined,
    format: (value: number) => string,
  ): ReactNode => {
    const total = sum(nodes.items ?? [], ({ allocatable }) => parseQuantity(allocatable?.[name]));
    return (
      <Meter
        label={label}
        value={value ?? 0}
        total={total}
        text={`${value === undefined ? "–" : format(value)} / ${format(total)}`}
      />
    );
  };
  const used = (name: string): number | undefined =>
    usage?.length ? sum(usage, (node) => parseQuantity(node.usage[name])) : undefined;
  const problems = why.data?.items.length;
  const isComplete = why.isSuccess && !why.data.incomplete?.length;
  const seesNodes = errorCode(nodes.error) !== 403;
  return (
    <Page title={t("Overview")} status={namespace && <span className="count">{namespace}</span>}>
      <div className="stats">
        {seesNodes && <Readiness label={t("Nodes ready")} resource={NODES} snapshot={nodes} />}
        <Readiness label={t("Pods ready")} resource={PODS} snapshot={pods} />
        <Readiness label={t("Deployments ready")} resource={DEPLOYMENTS} snapshot={deployments} />
        <div className={`card stat ${problems ? "error" : isComplete ? "ok" : ""}`}>
          <span>{t("Problems")}</span>
          <strong>{problems || isComplete ? problems : <small>{why.isPending ? "…" : t("Unknown")}</small>}</strong>
        </div>
        {why.data?.cluster && <QuorumStat quorum={why.data.cluster} />}
      </div>
      <div className={seesNodes ? "columns" : undefined}>
        <Card title={t("Needs attention")}>
          <Loaded data={why.data} error={why.error}>
            {(report) => <Problems report={report} />}
          </Loaded>
        </Card>
        {seesNodes && (
          <Card title={t("Cluster capacity")}>
            <Loaded data={nodes.items} error={nodes.error}>
              {() => (
                <div className="meters">
                  {meter(t("CPU used"), "cpu", used("cpu"), formatCores)}
                  {meter(
                    namespace ? t("CPU requested in {namespace}", { namespace }) : t("CPU requested"),
                    "cpu",
                    scheduled && sum(scheduled, ({ cpu }) => cpu),
                    formatCores,
                  )}
                  {meter(t("Memory used"), "memory", used("memory"), formatBytes)}
                  {meter(
                    namespace ? t("Memory requested in {namespace}", { namespace }) : t("Memory requested"),
                    "memory",
                    scheduled && sum(scheduled, ({ memory }) => memory),
                    formatBytes,
                  )}
                  {meter(t("Pods"), "pods", scheduled?.length, String)}
                </div>
              )}
            </Loaded>
          </Card>
        )}
      </div>
      <Metrics path={namespace ? `namespaces/${encodeURIComponent(namespace)}/pods` : "nodes"} charts={BRIEF_CHARTS} />
      <Card title={t("Recent warnings")}>
        <EventTable selection={{ namespace, fieldSelector: "type=Warning" }} />
      </Card>
    </Page>
  );
}
