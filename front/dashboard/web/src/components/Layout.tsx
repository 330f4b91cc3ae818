// Page structure.

import { useEffect, useId, type ReactNode } from "react";

interface PageProps {
  title: string;
  /** Shown above the title. */
  parent?: ReactNode;
  /** Shown beside the title. */
  status?: ReactNode;
  actions?: ReactNode;
  /** Whether the content fills the window and scrolls by itself. */
  fill?: boolean;
  children: ReactNode;
}

export function Page({ title, parent, status, actions, fill, children }: PageProps): ReactNode {
  useEffect(() => {
    document.title = `${title} · Corten`;
  }, [title]);
  return (
    <div className={fill ? "page fill" : "page"}>
      <div className="page-header">
        <div className="page-title">
          {parent && <div className="breadcrumb">{parent}</div>}
          <div className="row">
            <h1>{title}</h1>
            {status}
          </div>
        </div>
        {actions && <div className="row">{actions}</div>}
      </div>
      {children}
    </div>
  );
}

export function Card({
  title,
  actions,
  children,
}: {
  title: string;
  actions?: ReactNode;
  children: ReactNode;
}): ReactNode {
  const id = useId();
  return (
    <section className="card" aria-labelledby={id}>
      <div className="card-header">
        <h2 id={id}>{title}</h2>
        {actions}
      </div>
      {children}
    </section>
  );
}

export type Fact = [label: string, value: ReactNode];

/** A list of labelled values; those that are absent are left out. */
export function Facts({ facts }: { facts: Fact[] }): ReactNode {
  return (
    <dl className="facts">
      {facts
        .filter(([, value]) => value !== undefined && value !== "" && value !== false)
        .map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}
