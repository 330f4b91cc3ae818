// The page of one application, and its summary.

import { Blocks, Undo2 } from "lucide-react";
import { useState, type ReactNode } from "react";
import { Link } from "wouter";
import { TABLE, useCollection } from "../../api/live";
import { CLAIMS, INGRESSES, SERVICES, objectPage } from "../../api/resources";
import { DataTable, type Column } from "../../components/DataTable";
import { Card, Facts, Page, Tabs, type Tab } from "../../components/Layout";
import { Empty, Loaded } from "../../components/States";
import { Badge, ExternalLink, formatDate } from "../../components/Values";
import { t, translate } from "../../i18n";
import { printable } from "../../lib/format";
import { listTitle } from "../../shell/navigation";
import { MAX_LINKS } from "../detail/links";
import { trafficPath } from "../detail/Route";
import { HistoryList } from "../history/History";
import { LogViewer } from "../logs/LogViewer";
import { Metrics, ROUTE_CHARTS } from "../Metrics";
import { ResourceTable } from "../ResourceList";
import { Findings, useWhy } from "../Why";
import { Readiness } from "./ApplicationsPage";
import { useCanChange } from "./commands";
import { Hosts } from "./Hosts";
import { useApplications } from "./live";
import {
  PROJECT,
  addresses,
  applicationPage,
  servingIngresses,
  type Application,
  type ComposeService,
  type Release,
} from "./model";
import { Releases, RollbackDialog } from "./Releases";
import { Variables } from "./Variables";

export function ApplicationPage({
  namespace,
  name,
  tab = "",
}: {
  namespace: string;
  name: string;
  tab?: string;
}): ReactNode {
  const { applications, error } = useApplications(namespace);
  const application = applications?.find((candidate) => candidate.name === name);
  const tabs = (found: Application): Tab[] => {
    const selector = `${PROJECT}=${name}`;
    return [
      ["", t("Summary"), <Summary application={found} />],
      ["logs", t("Logs"), <LogViewer scope={{ namespace, selector }} />],
      ["releases", t("Releases"), <Releases application={found} />],
      ["variables", t("Variables"), <Variables application={found} />],
      ["hosts", t("Hosts"), <Hosts application={found} />],
      ["metrics", t("Metrics"), <Metrics path={`namespaces/${namespace}/pods`} selector={selector} />],
      ["history", t("Namespace history"), <HistoryList query={{ namespace }} />],
    ];
  };
  return (
    <Page
      title={printable(name)}
      parent={
        <>
          <Link href="/applications">{t("Applications")}</Link> / {printable(namespace)}
        </>
      }
      status={application && <Readiness application={application} />}
      actions={application && <RollbackButton application={application} />}
      fill={tab === "logs"}
    >
      <Loaded data={applications} error={error}>
        {() =>
          application ? (
            <Tabs page={applicationPage(application)} tabs={tabs(application)} selected={tab} />
          ) : (
            <Empty icon={Blocks} title={t("This application does not exist")} />
          )
        }
      </Loaded>
    </Page>
  );
}

/** Offers the latest release to which the application can return. */
function RollbackButton({ application }: { application: Application }): ReactNode {
  const [target, setTarget] = useState<Release>();
  const previous = application.releases.findLast(({ restorable }) => restorable);
  const canChange = useCanChange(application);
  return (
    <>
      {canChange && previous && (
        <button type="button" onClick={() => setTarget(previous)}>
          <Undo2 aria-hidden />
          {t("Roll back")}
        </button>
      )}
      {target && <RollbackDialog application={application} release={target} onClose={() => setTarget(undefined)} />}
    </>
  );
}

function Summary({ application }: { application: Application }): ReactNode {
  const { namespace, name, services, ingresses, releases } = application;
  const selection = { namespace, labelSelector: `${PROJECT}=${name}` };
  const related = [
    { resource: SERVICES, snapshot: useCollection(SERVICES, selection, TABLE) },
    { resource: CLAIMS, snapshot: useCollection(CLAIMS, selection, TABLE) },
  ];
  // The report covers the namespace, which may have other applications.
  const own = new Set(
    [
      ...services,
      ...ingresses.map(({ metadata }) => ({ resource: INGRESSES, metadata })),
      ...related.flatMap(({ resource, snapshot: { items = [] } }) =>
        items.map(({ metadata }) => ({ resource, metadata })),
      ),
    ].map(({ resource, metadata }) => `${resource.kind}/${metadata.name}`),
  );
  const unhealthy = useWhy({ namespace }).data?.items.filter(({ object }) => own.has(`${object.kind}/${object.name}`));
  // A workload and its Services share their findings.
  const findings = [
    ...Map.groupBy(
      unhealthy?.flatMap((item) => item.findings) ?? [],
      ({ cause, object }) => `${cause} ${object.kind} ${object.name}`,
    ).values(),
  ].flatMap((same) => same.slice(0, 1));
  const served = addresses(application)
    .filter(({ redirect }) => redirect === undefined)
    .slice(0, MAX_LINKS);
  const current = releases.at(-1);
  const routes = servingIngresses(application);
  return (
    <>
      {findings.length > 0 && (
        <Card title={t("Needs attention")}>
          <Findings findings={findings} />
        </Card>
      )}
      {(served.length > 0 || current) && (
        <Card title={t("Details")}>
          <Facts
            facts={[
              [
                t("URL"),
                served.length > 0 && (
                  <div className="item-list">
                    {served.map((address, index) => (
                      <ExternalLink key={index} {...address} />
                    ))}
                  </div>
                ),
              ],
              [t("Release"), current && `${current.number}: ${printable(current.change)}`],
              [t("Author"), current && printable(current.author)],
              [t("Released"), current && formatDate(current.time)],
            ]}
          />
        </Card>
      )}
      <ServiceTable services={services} />
      {routes.map((ingress) => (
        <Metrics
          key={ingress.metadata.uid}
          path={trafficPath(ingress)}
          title={routes.length > 1 ? t("Traffic of {name}", { name: ingress.metadata.name }) : t("Traffic")}
          charts={ROUTE_CHARTS}
        />
      ))}
      {related
        .filter(({ snapshot }) => snapshot.items?.length !== 0)
        .map(({ resource, snapshot }) => (
          <Card key={resource.kind} title={listTitle(resource)}>
            <ResourceTable resource={resource} snapshot={snapshot} withNamespace={false} />
          </Card>
        ))}
    </>
  );
}

function ServiceTable({ services }: { services: ComposeService[] }): ReactNode {
  const columns: Column<ComposeService>[] = [
    {
      title: t("Name"),
      width: 200,
      value: ({ name }) => name,
      render: ({ resource, metadata, name }) => <Link href={objectPage(resource, metadata)}>{printable(name)}</Link>,
    },
    {
      title: t("Status"),
      width: 120,
      value: ({ health }) => health.text,
      render: ({ health }) => <Badge {...health} text={translate(health.text)} />,
    },
    { title: t("Image"), width: 400, value: ({ image }) => image },
  ];
  return (
    <Card title={t("Compose services")}>
      <DataTable
        label={t("Compose services")}
        rows={services}
        columns={columns}
        rowKey={({ metadata }) => metadata.uid}
      />
    </Card>
  );
}
