// Every kind that the server can list.

import { useState, type ReactNode } from "react";
import { Link } from "wouter";
import { useDiscovery } from "../api/discovery";
import { apiVersionOf, listPage, resourceId, type DiscoveredResource } from "../api/resources";
import { DataTable, type Column } from "../components/DataTable";
import { Filter } from "../components/Inputs";
import { Page } from "../components/Layout";
import { Empty, Loaded } from "../components/States";
import { t } from "../i18n";
import { matchesWords } from "../lib/format";

export function KindsPage(): ReactNode {
  const { data, error } = useDiscovery(true);
  const [filter, setFilter] = useState("");
  const columns: Column<DiscoveredResource>[] = [
    {
      title: t("Kind"),
      width: 260,
      value: ({ kind }) => kind,
      render: (resource) => <Link href={listPage(resource)}>{resource.kind}</Link>,
    },
    { title: t("API version"), width: 260, value: apiVersionOf },
    { title: t("Short names"), width: 120, value: ({ shortNames }) => shortNames.join(", ") },
    { title: t("Scope"), width: 120, value: ({ namespaced }) => (namespaced ? t("Namespace") : t("Cluster")) },
  ];
  const rows = data?.filter((resource) =>
    matchesWords([resource.kind, resourceId(resource), ...resource.shortNames].join(" "), filter),
  );
  return (
    <Page title={t("All kinds")} actions={<Filter label={t("Filter")} value={filter} onChange={setFilter} />} fill>
      <div className="card fill">
        <Loaded data={rows} error={error}>
          {(found) =>
            found.length > 0 ? (
              <DataTable label={t("All kinds")} rows={found} columns={columns} rowKey={resourceId} />
            ) : (
              <Empty title={t("Nothing matches the filter")} />
            )
          }
        </Loaded>
      </div>
    </Page>
  );
}
