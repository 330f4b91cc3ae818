// Loading, empty and error states. A failure is never shown as an empty result.

import { CircleAlert, Inbox, Lock, TriangleAlert, Unplug, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { errorCode } from "../api/client";
import type { NodeError } from "../api/types";
import { t } from "../i18n";
import { printable } from "../lib/format";

export function Loading(): ReactNode {
  return (
    <div className="state loading" role="status">
      <span className="spinner" />
      {t("Loading…")}
    </div>
  );
}

export function Empty({
  title,
  icon: Icon = Inbox,
  children,
}: {
  title: string;
  icon?: LucideIcon;
  children?: ReactNode;
}): ReactNode {
  return (
    <div className="state">
      <Icon aria-hidden />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

function describe(error: Error): [LucideIcon, string] {
  switch (errorCode(error)) {
    case 0:
      return [Unplug, t("Cannot reach the server")];
    case 401:
      return [Lock, t("Your sign-in has expired")];
    case 403:
      return [Lock, t("You do not have permission to see this")];
    default:
      return [CircleAlert, t("The request failed")];
  }
}

export function Failure({ error }: { error: Error }): ReactNode {
  const [Icon, title] = describe(error);
  return (
    <div className="state" role="alert">
      <Icon aria-hidden />
      <strong>{title}</strong>
      <p>{printable(error.message)}</p>
    </div>
  );
}

export function Notice({
  tone = "warning",
  children,
}: {
  tone?: "warning" | "error" | "ok" | "neutral";
  children: ReactNode;
}): ReactNode {
  const isProblem = tone === "warning" || tone === "error";
  return (
    <div className={`notice ${tone}`} role={isProblem ? "alert" : "status"}>
      {isProblem && <TriangleAlert aria-hidden />}
      <div>{children}</div>
    </div>
  );
}

export function ErrorNotice({ error }: { error: Error | null | undefined }): ReactNode {
  return error && <Notice tone="error">{printable(error.message)}</Notice>;
}

const MAX_NODE_ERRORS = 5;

/** Lists each failure once. A large outage must leave room for the data of the other nodes. */
export function NodeErrors({ errors = [] }: { errors?: NodeError[] }): ReactNode {
  const distinct = [...new Map(errors.map((error) => [`${error.node} ${error.message}`, error]))];
  const hidden = distinct.length - MAX_NODE_ERRORS;
  return (
    distinct.length > 0 && (
      <Notice>
        {distinct.slice(0, MAX_NODE_ERRORS).map(([key, { node, message }]) => (
          <p key={key}>
            {node && <strong>{t("Data from {node} is missing.", { node })}</strong>} {printable(message)}
          </p>
        ))}
        {hidden > 0 && <p>{t("{count} more are not shown.", { count: hidden })}</p>}
      </Notice>
    )
  );
}

interface LoadedProps<T> {
  data: T | undefined;
  error: Error | null | undefined;
  children: (data: T) => ReactNode;
}

/** Renders data once it is there. Data that could not be refreshed stays, with a warning. */
export function Loaded<T>({ data, error, children }: LoadedProps<T>): ReactNode {
  if (data === undefined) return error ? <Failure error={error} /> : <Loading />;
  // The whole page has a banner for these.
  const isAnnounced = errorCode(error) === 0 || errorCode(error) === 401;
  return (
    <>
      {error && !isAnnounced && (
        <Notice>
          <strong>{t("This may be out of date.")}</strong> {printable(error.message)}
        </Notice>
      )}
      {children(data)}
    </>
  );
}
