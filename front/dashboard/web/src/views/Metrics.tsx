// Charts of the recorded resource usage.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ChartLine } from "lucide-react";
import { Suspense, lazy, useState, type ReactNode } from "react";
import { request } from "../api/client";
import type { NodeError } from "../api/types";
import { Select } from "../components/Inputs";
import { Card } from "../components/Layout";
import { Empty, Loaded, Loading, NodeErrors } from "../components/States";
import { t } from "../i18n";
import { formatBytes, formatCores, formatRate } from "../lib/format";

const Chart = lazy(() => import("../components/Chart"));

const MAX_POINTS = 240;
const REFRESH_MS = 15_000;

type Name = "cpu" | "memory" | "networkReceive" | "networkTransmit" | "diskRead" | "diskWrite" | "diskUsed";

interface Usage {
  start: number;
  step: number;
  series: Record<Name, (number | null)[]>;
  errors?: NodeError[];
}

interface Props {
  /** The path below `/corten/v1/metrics/`. */
  path: string;
  selector?: string;
  /** Leaves out the disk charts. */
  isBrief?: boolean;
}

export function Metrics({ path, selector, isBrief = false }: Props): ReactNode {
  const [since, setSince] = useState("900");
  const { data, error } = useQuery({
    queryKey: ["metrics", path, selector, since],
    queryFn: ({ signal }) =>
      request<Usage>(`/corten/v1/metrics/${path}`, { query: { selector, since, points: MAX_POINTS }, signal }),
    refetchInterval: REFRESH_MS,
    placeholderData: keepPreviousData,
  });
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
    <Card title={t("Usage")} actions={range}>
      <Loaded data={data} error={error}>
        {(usage) => <Charts usage={usage} isBrief={isBrief} />}
      </Loaded>
    </Card>
  );
}

function Charts({
  usage: { start, step, series, errors = [] },
  isBrief,
}: {
  usage: Usage;
  isBrief: boolean;
}): ReactNode {
  if (series.memory.every((value) => value === null)) {
    return errors.length > 0 ? (
      <NodeErrors errors={errors} />
    ) : (
      <Empty icon={ChartLine} title={t("No samples in this time range")}>
        {t("The first ones appear within a minute of starting.")}
      </Empty>
    );
  }
  const times = series.memory.map((_, index) => start + index * step);
  const chart = (title: string, format: (value: number) => string, lines: [string, Name][]): ReactNode => (
    <Chart
      title={title}
      times={times}
      format={format}
      isBytes={format !== formatCores}
      series={lines.map(([label, name]) => ({ label, values: series[name] }))}
    />
  );
  return (
    <Suspense fallback={<Loading />}>
      <NodeErrors errors={errors} />
      <div className="charts">
        {chart("CPU", formatCores, [[t("Used"), "cpu"]])}
        {chart(t("Memory"), formatBytes, [[t("Used"), "memory"]])}
        {chart(t("Network"), formatRate, [
          [t("In"), "networkReceive"],
          [t("Out"), "networkTransmit"],
        ])}
        {!isBrief &&
          chart(t("Disk I/O"), formatRate, [
            [t("Read"), "diskRead"],
            [t("Write"), "diskWrite"],
          ])}
        {!isBrief && chart(t("Disk space"), formatBytes, [[t("Used"), "diskUsed"]])}
      </div>
    </Suspense>
  );
}
