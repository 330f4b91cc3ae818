// Applications, which are compose projects, as they are assembled from their objects.

import type { Resource } from "../../api/resources";
import type { Ingress, Metadata } from "../../api/types";
import { readyTone, type Health } from "../../lib/health";
import { ingressLinks, type RouteLink } from "../detail/links";

/** The label of an application's workloads, Services, claims and Ingresses. */
export const PROJECT = "compose.corten.dev/project";
/** The label of the ConfigMap with its releases. */
export const APPLICATION = "compose.corten.dev/application";
const REDIRECT = "ingress.corten.dev/permanent-redirect";

export interface ComposeService {
  metadata: Metadata;
  resource: Resource;
  name: string;
  image: string;
  health: Health;
  /** The names of its variables. */
  variables: string[];
}

export interface Release {
  number: number;
  time: string;
  author: string;
  change: string;
  /** Whether a rollback can return to it. */
  restorable: boolean;
}

export interface ReleaseLog {
  metadata: Metadata;
  releases: Release[];
}

export interface Application {
  namespace: string;
  name: string;
  services: ComposeService[];
  ingresses: Ingress[];
  /** Oldest first. It is empty for a project that only `compose up` has started. */
  releases: Release[];
}

/** A host name and path of an application. */
export interface Address extends RouteLink {
  ingress: Ingress;
  /** Where it redirects to, if no service answers it. */
  redirect?: string;
}

function isRelease(entry: unknown): entry is Release {
  const { number, time, author, change } = (entry ?? {}) as Partial<Record<keyof Release, unknown>>;
  return Number.isInteger(number) && [time, author, change].every((text) => typeof text === "string");
}

/** Any editor of the namespace can write this text, so what is malformed is left out. */
export function parseReleases(text: string | undefined): Release[] {
  try {
    const entries: unknown = JSON.parse(text ?? "[]");
    return Array.isArray(entries) ? entries.filter(isRelease) : [];
  } catch {
    return [];
  }
}

/** Groups objects by application. A namespace can have several, and a name can be in several namespaces. */
export function assemble(services: ComposeService[], ingresses: Ingress[], logs: ReleaseLog[]): Application[] {
  const applications = new Map<string, Application>();
  const owner = ({ namespace = "", labels }: Metadata, label: string): Application => {
    const name = labels?.[label] ?? "";
    const key = `${namespace}/${name}`;
    const application = applications.get(key) ?? { namespace, name, services: [], ingresses: [], releases: [] };
    applications.set(key, application);
    return application;
  };
  for (const service of services) owner(service.metadata, PROJECT).services.push(service);
  for (const ingress of ingresses) owner(ingress.metadata, PROJECT).ingresses.push(ingress);
  for (const { metadata, releases } of logs) if (releases.length > 0) owner(metadata, APPLICATION).releases = releases;
  return [...applications.values()];
}

/** Counts the ready services among those that should run. */
export function readiness({ services }: Application): Health {
  const tones = services.map(({ health }) => health.tone).filter((tone) => tone !== "neutral");
  if (tones.length === 0) {
    const isScheduled = services.some(({ health }) => health.text === "Scheduled");
    return { text: isScheduled ? "Scheduled" : "Stopped", tone: "neutral" };
  }
  const text = `${tones.filter((tone) => tone === "ok").length}/${tones.length}`;
  return { text, tone: readyTone(text) ?? "neutral" };
}

function redirectOf({ metadata }: Ingress): string | undefined {
  return metadata.annotations?.[REDIRECT]?.replace(/\$request_uri$/, "");
}

/** The Ingresses whose requests reach a service. */
export function servingIngresses({ ingresses }: Application): Ingress[] {
  return ingresses.filter((ingress) => redirectOf(ingress) === undefined);
}

/** Returns the addresses that a service answers, and then the redirects. */
export function addresses({ ingresses }: Application): Address[] {
  return ingresses
    .flatMap((ingress) =>
      ingressLinks(ingress, []).map((link) => ({ ...link, ingress, redirect: redirectOf(ingress) })),
    )
    .sort((a, b) => Number(a.redirect !== undefined) - Number(b.redirect !== undefined));
}

export function applicationPage({ namespace, name }: Pick<Application, "namespace" | "name">): string {
  return `/applications/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}`;
}
