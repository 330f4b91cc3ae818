// Small displays of one value.

import { useSyncExternalStore, type ReactNode } from "react";
import { Link } from "wouter";
import { useDiscovery } from "../api/discovery";
import { findByKind, isCluster, objectPage } from "../api/resources";
import type { Labels, Ref } from "../api/types";
import { locale, t } from "../i18n";
import { formatAge, printable } from "../lib/format";
import type { Health } from "../lib/health";
import { clock } from "../lib/time";

export function Badge({ text, tone }: Health): ReactNode {
  return <span className={`badge ${tone}`}>{printable(text)}</span>;
}

let dateFormat: Intl.DateTimeFormat | undefined;
let dateLocale = "";

export function formatDate(time: string): string {
  if (!dateFormat || dateLocale !== locale()) {
    dateLocale = locale();
    dateFormat = new Intl.DateTimeFormat(dateLocale, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
  }
  const parsed = Date.parse(time);
  return Number.isNaN(parsed) ? time : dateFormat.format(parsed);
}

export function Age({ since }: { since: string | undefined }): ReactNode {
  const elapsed = (): string => {
    const parsed = Date.parse(since ?? "");
    return Number.isNaN(parsed) ? "" : formatAge(clock.get() - parsed);
  };
  const age = useSyncExternalStore(clock.subscribe, elapsed);
  return (
    since && (
      <time dateTime={since} title={formatDate(since)}>
        {age}
      </time>
    )
  );
}

/** A link to an object's page, or plain text if its kind is not served. */
export function ObjectLink({ to, children }: { to: Ref; children?: ReactNode }): ReactNode {
  const resource = findByKind(useDiscovery().data, to);
  if (isCluster(to)) return <Link href="/servers">{children ?? t("Cluster")}</Link>;
  const label = children ?? (
    <>
      <span className="kind">{to.kind}/</span>
      {printable(to.name)}
    </>
  );
  return resource ? <Link href={objectPage(resource, to)}>{label}</Link> : <span>{label}</span>;
}

/** A link that leaves the dashboard, or plain text without an `href`. */
export function ExternalLink({ text, href }: { text: string; href?: string }): ReactNode {
  return href ? (
    <a href={href} target="_blank" rel="noreferrer">
      {printable(text)}
    </a>
  ) : (
    <span>{printable(text)}</span>
  );
}

export function Chips({ labels }: { labels: Labels }): ReactNode {
  return (
    <ul className="chips">
      {Object.entries(labels).map(([key, value]) => (
        <li key={key}>{value ? `${key}=${value}` : key}</li>
      ))}
    </ul>
  );
}

export function Meter({
  label,
  value,
  total,
  text,
}: {
  label: string;
  value: number;
  total: number;
  text: string;
}): ReactNode {
  const percent = total > 0 ? Math.min(100, (value / total) * 100) : 0;
  return (
    <div className="meter">
      <span>{label}</span>
      <span className="muted">{text}</span>
      <div role="meter" aria-label={label} aria-valuenow={Math.round(percent)} aria-valuetext={text}>
        <div style={{ width: `${percent}%` }} />
      </div>
    </div>
  );
}
