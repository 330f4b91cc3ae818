// Charts of the recorded resource usage.

import { keepPreviousData, useQuery, type UseQueryOptions, type UseQueryResult } from "@tanstack/react-query";
import { ChartLine } from "lucide-react";
import { Suspense, lazy, useState, type ReactNode } from "react";
import { request } from "../api/client";
import type { NodeError } from "../api/types";
import { Select } from "../components/Inputs";
import { Card } from "../components/Layout";
import { Empty, Loaded, Loading, NodeErrors } from "../components/States";
import { t, type Message } from "../i18n";
import { formatBytes, formatCores, formatLatency, formatPerSecond, formatRate } from "../lib/format";

const Chart = lazy(() => import("../components/Chart"));

const MAX_POINTS = 240;
const REFRESH_MS = 15_000;
const DEFAULT_SECONDS = "900";

export interface Certificate {
  hosts: string[];
  issuer: string;
  notAfter: string;
}

interface Usage {
  start: number;
  step: number;
  series: Partial<Record<string, (number | null)[]>>;
  errors?: NodeError[];
  /** Those that are served for a route. */
  certificates?: Certificate[];
}

interface ChartSpec {
  title: Message;
  format: (value: number) => string;
  /** The label of each series. */
  lines: Record<string, Message>;
}

export const BRIEF_CHARTS: ChartSpec[] = [
  { title: "CPU", format: formatCores, lines: { cpu: "Used" } },
  { title: "Memory", format: formatBytes, lines: { memory: "Used" } },
  { title: "Network", format: formatRate, lines: { networkReceive: "In", networkTransmit: "Out" } },
];
export const VOLUME_CHARTS: ChartSpec[] = [{ title: "Disk space", format: formatBytes, lines: { diskUsed: "Used" } }];
const ALL_CHARTS: ChartSpec[] = [
  ...BRIEF_CHARTS,
  { title: "Disk I/O", format: formatRate, lines: { diskRead: "Read", diskWrite: "Write" } },
  ...VOLUME_CHARTS,
];
export const ROUTE_CHARTS: ChartSpec[] = [
  { title: "Request rate", format: formatPerSecond, lines: { requests: "Total" } },
  { title: "Errors", format: formatPerSecond, lines: { errors: "Status 5xx" } },
  { title: "Latency", format: formatLatency, lines: { latency: "Mean" } },
];

/** `path` is below `/corten/v1/metrics/`. */
export function usageQuery(path: string, selector?: string, since = DEFAULT_SECONDS): UseQueryOptions<Usage> {
  return {
    queryKey: ["metrics", path, selector, since],
    queryFn: ({ signal }) =>
      request<Usage>(`/corten/v1/metrics/${path}`, { query: { selector, since, points: MAX_POINTS }, signal }),
    refetchInterval: REFRESH_MS,
    placeholderData: keepPreviousData,
  };
}

export function useUsage(path: string, selector?: string, since?: string): UseQueryResult<Usage> {
  return useQuery(usageQuery(path, selector, since));
}

interface Props {
  path: string;
  selector?: string;
  title?: string;
  charts?: ChartSpec[];
}

export function Metrics({ path, selector, title = t("Usage"), charts = ALL_CHARTS }: Props): ReactNode {
  const [since, setSince] = useState(DEFAULT_SECONDS);
  const { data, error } = useUsage(path, selector, since);
  const range = (
    <Select
      label={t("Time range")}
      value={since}
      onChange={setSince}
      options={[
        ["900", t("Last 15 minutes")],
        ["3600", t("Last hour")],
        ["21600", t("Last 6 hours")],
        ["86400", t("Last 24 hours")],
      ]}
    />
  );
  return (
    <Card title={title} actions={range}>
      <Loaded data={data} error={error}>
        {(usage) => <Charts usage={usage} charts={charts} />}
      </Loaded>
    </Card>
  );
}

function Charts({
  usage: { start, step, series, errors = [] },
  charts,
}: {
  usage: Usage;
  charts: ChartSpec[];
}): ReactNode {
  const sampled = Object.values(series).find((values) => values?.some((value) => value !== null));
  if (!sampled) {
    return errors.length > 0 ? (
      <NodeErrors errors={errors} />
    ) : (
      <Empty icon={ChartLine} title={t("No samples in this time range")}>
        {t("The first ones appear within a minute of starting.")}
      </Empty>
    );
  }
  const times = sampled.map((_, index) => start + index * step);
  return (
    <Suspense fallback={<Loading />}>
      <NodeErrors errors={errors} />
      <div className="charts">
        {charts.map(({ title, format, lines }) => (
          <Chart
            key={title}
            title={t(title)}
            times={times}
            format={format}
            isBytes={format === formatBytes || format === formatRate}
            series={Object.entries(lines).map(([name, label]) => ({
              label: t(label),
              values: series[name] ?? times.map(() => null),
            }))}
          />
        ))}
      </div>
    </Suspense>
  );
}
