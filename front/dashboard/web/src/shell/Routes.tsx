// The page for each URL.

import { Compass } from "lucide-react";
import { lazy, type ReactNode } from "react";
import { Redirect, Route, Switch } from "wouter";
import { useDiscovery } from "../api/discovery";
import { NO_NAMESPACE, resourceId, type DiscoveredResource } from "../api/resources";
import { Page } from "../components/Layout";
import { Empty, Loaded, Loading } from "../components/States";
import { t } from "../i18n";
import { ApplicationPage } from "../views/applications/ApplicationPage";
import { ApplicationsPage } from "../views/applications/ApplicationsPage";
import { ComposeRedirect, HomeRedirect } from "../views/applications/Redirects";
import { BackupsPage } from "../views/Backups";
import { DetailPage } from "../views/detail/DetailPage";
import { EventsPage } from "../views/Events";
import { HistoryPage } from "../views/history/History";
import { ContainersPage, ImagesPage } from "../views/Inventory";
import { KindsPage } from "../views/Kinds";
import { LogsPage } from "../views/logs/LogsPage";
import { MapPage } from "../views/map/MapPage";
import { OverviewPage } from "../views/overview/OverviewPage";
import { ListPage } from "../views/ResourceList";
import { ServersPage } from "../views/Servers";
import { SettingsPage } from "../views/Settings";

const ApplyPage = lazy(() => import("../views/editor/ApplyPage"));

export function Routes(): ReactNode {
  return (
    <Switch>
      <Route path="/">
        <HomeRedirect />
      </Route>
      <Route path="/applications">
        <ApplicationsPage />
      </Route>
      <Route path="/applications/:namespace/:name/:tab?">
        {({ namespace, name, tab }) => (
          <ApplicationPage key={`${namespace}/${name}`} namespace={namespace} name={name} tab={tab} />
        )}
      </Route>
      <Route path="/overview">
        <OverviewPage />
      </Route>
      <Route path="/map">
        <MapPage />
      </Route>
      <Route path="/events">
        <EventsPage />
      </Route>
      <Route path="/logs">
        <LogsPage />
      </Route>
      <Route path="/history">
        <HistoryPage />
      </Route>
      <Route path="/images">
        <ImagesPage />
      </Route>
      <Route path="/containers">
        <ContainersPage />
      </Route>
      <Route path="/backups">
        <BackupsPage />
      </Route>
      <Route path="/compose">
        <Redirect to="/applications" replace />
      </Route>
      <Route path="/compose/:namespace/:tab?">
        {({ namespace, tab }) => <ComposeRedirect namespace={namespace} tab={tab} />}
      </Route>
      <Route path="/servers">
        <ServersPage />
      </Route>
      <Route path="/settings">
        <SettingsPage />
      </Route>
      <Route path="/kinds">
        <KindsPage />
      </Route>
      <Route path="/apply">
        <ApplyPage />
      </Route>
      <Route path="/r/:id">
        {({ id }) => <WithResource id={id}>{(resource) => <ListPage key={id} resource={resource} />}</WithResource>}
      </Route>
      <Route path="/r/:id/:namespace/:name/:tab?">
        {({ id, namespace, name, tab }) => (
          <WithResource id={id}>
            {(resource) => (
              // The router leaves reserved characters encoded. Names cannot contain `%`, so decoding again is safe.
              <DetailPage
                key={`${id}/${namespace}/${name}`}
                resource={resource}
                namespace={namespace === NO_NAMESPACE ? undefined : namespace}
                name={decodeURIComponent(name)}
                tab={tab}
              />
            )}
          </WithResource>
        )}
      </Route>
      <Route>
        <NotFound />
      </Route>
    </Switch>
  );
}

function WithResource({
  id,
  children,
}: {
  id: string;
  children: (resource: DiscoveredResource) => ReactNode;
}): ReactNode {
  const { data, error, isFetching } = useDiscovery();
  return (
    <Loaded data={data} error={error}>
      {(resources) => {
        const resource = resources.find((candidate) => resourceId(candidate) === id);
        if (resource) return children(resource);
        return isFetching ? <Loading /> : <NotFound />;
      }}
    </Loaded>
  );
}

function NotFound(): ReactNode {
  return (
    <Page title={t("Page not found")}>
      <Empty icon={Compass} title={t("There is no page or kind at this address")} />
    </Page>
  );
}
