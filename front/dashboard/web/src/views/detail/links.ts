// The URLs of Ingresses and HTTPRoutes.

import type { Gateway, HttpRoute, Ingress, Ref } from "../../api/types";

/** The number of links that a page shows. */
export const MAX_LINKS = 100;

export interface RouteLink {
  text: string;
  /** Absent if the host is a wildcard or unknown. */
  href?: string;
  backends: Ref[];
}

/** Whether a name, which may be a wildcard, includes a host. */
export function covers(name: string, host: string): boolean {
  return name === host || (name.startsWith("*.") && host.endsWith(name.slice(1)));
}

function link(scheme: string, host: string, port: number | undefined, path: string, backends: Ref[]): RouteLink {
  const suffix = port === undefined || port === (scheme === "https" ? 443 : 80) ? "" : `:${port}`;
  const origin = `${scheme}://${host.includes(":") ? `[${host}]` : host}${suffix}`;
  // Of a regular expression, the literal beginning is used.
  const literal = /^\/(?:[\w~%/-]|\.(?![*+]))*/.exec(path)?.[0] ?? "/";
  return { text: origin + path, href: /^[\w.:-]+$/.test(host) ? origin + literal : undefined, backends };
}

function service(namespace: string | undefined, name: string | undefined): Ref[] {
  return name ? [{ apiVersion: "v1", kind: "Service", namespace, name }] : [];
}

/** `certified` has the names in the certificates that are served. */
export function ingressLinks({ metadata, spec, status }: Ingress, certified: string[]): RouteLink[] {
  const address = status?.loadBalancer?.ingress?.[0];
  const secure = [...certified, ...(spec.tls ?? []).flatMap(({ hosts = [] }) => hosts)];
  const fallback = spec.defaultBackend ? [{ path: "/", backend: spec.defaultBackend }] : [];
  const rules = spec.rules?.length ? spec.rules : [{}];
  return rules.flatMap(({ host = address?.ip ?? address?.hostname ?? "*", http }) => {
    const scheme = secure.some((name) => covers(name, host)) ? "https" : "http";
    return (http?.paths ?? fallback).map(({ path = "/", backend }) =>
      link(scheme, host, undefined, path, service(metadata.namespace, backend.service?.name)),
    );
  });
}

/** `gateways` has an entry for each parent. One that cannot be read is taken to serve HTTP on port 80. */
export function httpRouteLinks({ metadata, spec }: HttpRoute, gateways: (Gateway | undefined)[]): RouteLink[] {
  const { hostnames = [], parentRefs = [], rules = [] } = spec;
  const origins = parentRefs.flatMap((parent, index) => {
    const gateway = gateways[index];
    const listeners = gateway?.spec.listeners.filter(
      ({ name, port, protocol }) =>
        /^HTTPS?$/.test(protocol) && name === (parent.sectionName ?? name) && port === (parent.port ?? port),
    ) ?? [{ name: "", protocol: "HTTP", port: 80 }];
    return listeners.flatMap(({ protocol, port, hostname }) => {
      const shared = (host: string): string[] =>
        !hostname || covers(hostname, host) ? [host] : covers(host, hostname) ? [hostname] : [];
      const hosts =
        hostnames.length > 0 ? hostnames.flatMap(shared) : [hostname ?? gateway?.status?.addresses?.[0]?.value ?? "*"];
      return hosts.map((host) => ({ scheme: protocol.toLowerCase(), host, port }));
    });
  });
  return rules.flatMap(({ matches = [{}], backendRefs = [] }) => {
    const backends = backendRefs
      .filter(({ kind = "Service" }) => kind === "Service")
      .flatMap(({ namespace = metadata.namespace, name }) => service(namespace, name));
    return origins
      .slice(0, MAX_LINKS)
      .flatMap(({ scheme, host, port }) =>
        matches.map(({ path }) => link(scheme, host, port, path?.value ?? "/", backends)),
      );
  });
}
