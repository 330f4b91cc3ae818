// The list of applications.

import { useQueries } from "@tanstack/react-query";
import { Blocks } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { DataTable, type Column } from "../../components/DataTable";
import { Page } from "../../components/Layout";
import { Empty, Loaded, Notice } from "../../components/States";
import { Age, Badge, ExternalLink } from "../../components/Values";
import { t, translate } from "../../i18n";
import { formatPerSecond } from "../../lib/format";
import { selectedNamespace } from "../../lib/preferences";
import { useStore } from "../../lib/store";
import { trafficPath } from "../detail/Route";
import { usageQuery } from "../Metrics";
import { useWhy } from "../Why";
import { useApplications } from "./live";
import { addresses, applicationPage, readiness, servingIngresses, type Application } from "./model";

export function ApplicationsPage(): ReactNode {
  const namespace = useStore(selectedNamespace);
  const { applications, error } = useApplications(namespace);
  const problems = useWhy({ namespace }).data?.items.length ?? 0;
  const columns: Column<Application>[] = [
    {
      title: t("Name"),
      width: 160,
      phoneWidth: 110,
      value: ({ name }) => name,
      render: (application) => <Link href={applicationPage(application)}>{application.name}</Link>,
    },
    ...(namespace ? [] : [{ title: t("Namespace"), width: 120, value: (row: Application) => row.namespace }]),
    {
      title: t("Ready"),
      width: 100,
      phoneWidth: 90,
      value: (application) => readiness(application).text,
      render: (application) => <Readiness application={application} />,
    },
    {
      title: t("URL"),
      width: 270,
      phoneWidth: 160,
      value: (application) => addresses(application)[0]?.text ?? "",
      render: (application) =>
        addresses(application)
          .slice(0, 1)
          .map((address) => <ExternalLink key="" {...address} />),
    },
    {
      title: t("Request rate"),
      width: 120,
      // The rates are loaded only for the visible rows, so the order is by whether there is one.
      value: (application) => servingIngresses(application).length,
      render: (application) => <RequestRate application={application} />,
    },
    {
      title: t("Release"),
      width: 90,
      value: ({ releases }) => releases.at(-1)?.number ?? "",
    },
    { title: t("Author"), width: 140, value: ({ releases }) => releases.at(-1)?.author ?? "" },
    {
      title: t("Released"),
      width: 100,
      value: ({ releases }) => releases.at(-1)?.time ?? "",
      render: ({ releases }) => <Age since={releases.at(-1)?.time} />,
    },
  ];
  return (
    <Page title={t("Applications")} status={namespace && <span className="count">{namespace}</span>} fill>
      {problems > 0 && (
        <Notice>
          <Link href="/overview">{t("Objects that need attention: {count}", { count: problems })}</Link>
        </Notice>
      )}
      <div className="card fill">
        <Loaded data={applications} error={error}>
          {(rows) =>
            rows.length > 0 ? (
              <DataTable label={t("Applications")} rows={rows} columns={columns} rowKey={applicationPage} />
            ) : (
              <Empty icon={Blocks} title={t("No applications here")}>
                {t("Run corten deploy in a directory with a Dockerfile or a Compose file.")}
              </Empty>
            )
          }
        </Loaded>
      </div>
    </Page>
  );
}

export function Readiness({ application }: { application: Application }): ReactNode {
  const { text, tone } = readiness(application);
  return <Badge text={translate(text)} tone={tone} />;
}

/** The sum of the latest samples of the application's routes. */
function RequestRate({ application }: { application: Application }): ReactNode {
  const queries = servingIngresses(application).map((ingress) => usageQuery(trafficPath(ingress)));
  const rates = useQueries({ queries }).flatMap(({ data }) => data?.series.requests?.at(-1) ?? []);
  return rates.length > 0 && formatPerSecond(rates.reduce((sum, rate) => sum + rate));
}
