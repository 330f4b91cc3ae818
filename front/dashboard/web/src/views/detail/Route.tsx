// The links, certificates and traffic of an Ingress or HTTPRoute.

import { useQueries } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { request } from "../../api/client";
import { GATEWAYS, apiPath } from "../../api/resources";
import type { Gateway, HttpRoute, Ingress } from "../../api/types";
import { Card, Facts } from "../../components/Layout";
import { Badge, ExternalLink, ObjectLink, formatDate } from "../../components/Values";
import { t } from "../../i18n";
import { printable } from "../../lib/format";
import { Metrics, ROUTE_CHARTS, useUsage, type Certificate } from "../Metrics";
import { MAX_LINKS, httpRouteLinks, ingressLinks, type RouteLink } from "./links";

const DAY_MS = 86_400_000;

/** The path of an Ingress's metrics. */
export function trafficPath({ metadata }: Ingress): string {
  return `namespaces/${metadata.namespace ?? ""}/ingresses/${metadata.name}`;
}

export function IngressPanels({ ingress }: { ingress: Ingress }): ReactNode {
  const path = trafficPath(ingress);
  const certified = useUsage(path).data?.certificates?.flatMap(({ hosts }) => hosts);
  return <Panels path={path} links={ingressLinks(ingress, certified ?? [])} />;
}

export function HttpRoutePanels({ route }: { route: HttpRoute }): ReactNode {
  const { metadata, spec } = route;
  const gateways = useQueries({
    queries: (spec.parentRefs ?? []).map(({ kind = GATEWAYS.kind, namespace = metadata.namespace, name }, index) => {
      const path = apiPath(GATEWAYS, namespace, name);
      return { queryKey: [path, index], queryFn: () => request<Gateway>(path), enabled: kind === GATEWAYS.kind };
    }),
  });
  const links = gateways.some(({ isLoading }) => isLoading)
    ? []
    : httpRouteLinks(
        route,
        gateways.map(({ data }) => data),
      );
  return <Panels path={`namespaces/${metadata.namespace ?? ""}/httproutes/${metadata.name}`} links={links} />;
}

function Panels({ path, links }: { path: string; links: RouteLink[] }): ReactNode {
  const certificates = useUsage(path).data?.certificates ?? [];
  return (
    <>
      {links.length > 0 && (
        <Card title={t("Routes")}>
          <ul className="routes">
            {links.slice(0, MAX_LINKS).map(({ backends, ...link }, index) => (
              <li key={index} className="row">
                <ExternalLink {...link} />
                {backends.length > 0 && "→"}
                {backends.map((backend, position) => (
                  <ObjectLink key={position} to={backend} />
                ))}
              </li>
            ))}
            {links.length > MAX_LINKS && (
              <li className="muted">{t("{count} more are not shown.", { count: links.length - MAX_LINKS })}</li>
            )}
          </ul>
        </Card>
      )}
      {certificates.length > 0 && (
        <Card title={t("Certificates")}>
          {certificates.map((certificate, index) => (
            <CertificateFacts key={index} {...certificate} />
          ))}
        </Card>
      )}
      <Metrics path={path} title={t("Traffic")} charts={ROUTE_CHARTS} />
    </>
  );
}

/** Whether an expiry is too near is a finding of `why`. */
export function DaysLeft({ notAfter }: { notAfter: string }): ReactNode {
  const days = Math.floor((Date.parse(notAfter) - Date.now()) / DAY_MS);
  return days < 0 ? (
    <Badge text={t("Expired")} tone="error" />
  ) : (
    <Badge text={t("Days left: {days}", { days })} tone="neutral" />
  );
}

function CertificateFacts({ hosts, issuer, notAfter }: Certificate): ReactNode {
  return (
    <Facts
      facts={[
        [t("Hosts"), printable(hosts.join(", "))],
        [t("Issuer"), printable(issuer)],
        [
          t("Expires"),
          <>
            {formatDate(notAfter)} <DaysLeft notAfter={notAfter} />
          </>,
        ],
      ]}
    />
  );
}
