// The pages in the sidebar, and who may open them.

import { useQueries, useQuery } from "@tanstack/react-query";
import {
  Archive,
  Blocks,
  Box,
  Boxes,
  CalendarClock,
  Container,
  Database,
  Disc3,
  FileText,
  FolderTree,
  Globe,
  HardDrive,
  History,
  KeyRound,
  LayoutDashboard,
  LayoutGrid,
  Layers,
  ListChecks,
  Network,
  Bell,
  ScrollText,
  Server,
  ServerCog,
  Settings,
  Share2,
  Waypoints,
  type LucideIcon,
} from "lucide-react";
import { permissionQuery, useOwnNamespaces, type Permission } from "../api/auth";
import {
  CLAIMS,
  CONFIG_MAPS,
  CRON_JOBS,
  DAEMON_SETS,
  DEPLOYMENTS,
  EVENTS,
  INGRESSES,
  JOBS,
  NAMESPACES,
  NETWORK_POLICIES,
  NODES,
  PODS,
  SECRETS,
  SERVICES,
  STATEFUL_SETS,
  listPage,
  type Resource,
} from "../api/resources";
import { t, type Message } from "../i18n";
import { selectedNamespace } from "../lib/preferences";
import { useStore } from "../lib/store";

export interface Destination {
  title: Message;
  path: string;
  icon: LucideIcon;
  /** The key that opens it after `g`. */
  key?: string;
  /** The permission without which it shows nothing, given the selected namespace. */
  needs?: (namespace: string) => Permission;
}

function toList({ group, plural, namespaced }: Resource): (namespace: string) => Permission {
  return (namespace) => ({ verb: "list", group, resource: plural, namespace: namespaced ? namespace : undefined });
}

function toReadSystemConfigMap(name: string): () => Permission {
  return () => ({ verb: "get", resource: CONFIG_MAPS.plural, namespace: "kube-system", name });
}

function list(title: Message, resource: Resource, icon: LucideIcon, key?: string): Destination {
  return { title, path: listPage(resource), icon, key, needs: toList(resource) };
}

export const SECTIONS: { title?: Message; pages: Destination[] }[] = [
  {
    pages: [
      { title: "Applications", path: "/applications", icon: Blocks, key: "i", needs: toList(DEPLOYMENTS) },
      { title: "Overview", path: "/overview", icon: LayoutDashboard, key: "o" },
      { title: "Map", path: "/map", icon: Waypoints, key: "m", needs: toList(PODS) },
      { title: "Logs", path: "/logs", icon: ScrollText, key: "l" },
      { title: "Events", path: "/events", icon: Bell, key: "e", needs: toList(EVENTS) },
      { title: "History", path: "/history", icon: History, key: "h" },
    ],
  },
  {
    title: "Workloads",
    pages: [
      list("Pods", PODS, Box, "p"),
      list("Deployments", DEPLOYMENTS, Boxes, "d"),
      list("StatefulSets", STATEFUL_SETS, Database),
      list("DaemonSets", DAEMON_SETS, Layers),
      list("Jobs", JOBS, ListChecks),
      list("CronJobs", CRON_JOBS, CalendarClock),
    ],
  },
  {
    title: "Network and data",
    pages: [
      list("Services", SERVICES, Share2, "s"),
      list("Ingresses", INGRESSES, Globe),
      list("Network policies", NETWORK_POLICIES, Network),
      list("ConfigMaps", CONFIG_MAPS, FileText),
      list("Secrets", SECRETS, KeyRound),
      list("Volume claims", CLAIMS, HardDrive),
    ],
  },
  {
    title: "Cluster",
    pages: [
      list("Nodes", NODES, Server, "n"),
      {
        title: "Servers",
        path: "/servers",
        icon: ServerCog,
        needs: () => ({ verb: "get", path: "/corten/v1/members" }),
      },
      list("Namespaces", NAMESPACES, FolderTree),
      { title: "Images", path: "/images", icon: Disc3, needs: toList(NODES) },
      { title: "Docker containers", path: "/containers", icon: Container, needs: toList(NODES) },
      { title: "Backups", path: "/backups", icon: Archive, needs: toReadSystemConfigMap("corten-backups") },
      { title: "Settings", path: "/settings", icon: Settings, needs: toReadSystemConfigMap("corten-config") },
      { title: "All kinds", path: "/kinds", icon: LayoutGrid, key: "a" },
    ],
  },
];

export const DESTINATIONS: Destination[] = SECTIONS.flatMap(({ pages }) => pages);

const EVERYTHING: Permission = { verb: "*", group: "*", resource: "*" };

/** The pages that the user can open in the selected namespace. */
export function useDestinations(): Destination[] {
  const namespace = useStore(selectedNamespace);
  const seesCluster = useOwnNamespaces().data?.all;
  // One review spares an administrator all the others.
  const isAdministrator = useQuery(permissionQuery(EVERYTHING)).data;
  const guarded = DESTINATIONS.flatMap((page) => (page.needs ? [{ page, permission: page.needs(namespace) }] : []));
  const reviews = useQueries({
    queries: guarded.map(({ permission }) => ({ ...permissionQuery(permission), enabled: isAdministrator === false })),
  });
  // Until a review has answered, the likelier answer keeps the menu from jumping.
  const denied = guarded.filter((_, index) => (reviews[index]?.data ?? seesCluster) === false);
  return DESTINATIONS.filter((destination) => !denied.some(({ page }) => page === destination));
}

export function listTitle(resource: Resource): string {
  const page = DESTINATIONS.find(({ path }) => path === listPage(resource));
  return page ? t(page.title) : resource.kind;
}
