// Who changed what and when, and undoing a change.

import { useInfiniteQuery, useQuery, useQueryClient } from "@tanstack/react-query";
import { History as HistoryIcon, Undo2 } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useAllowed } from "../api/auth";
import { request, type Query } from "../api/client";
import { useDiscovery } from "../api/discovery";
import { findByKind } from "../api/resources";
import type { NodeError, Ref } from "../api/types";
import { Confirm, DialogButton } from "../components/Dialog";
import { Toggle } from "../components/Inputs";
import { Page } from "../components/Layout";
import { Empty, Loaded, NodeErrors, Notice } from "../components/States";
import { Badge, ObjectLink, formatDate } from "../components/Values";
import { t, translate } from "../i18n";
import { printable } from "../lib/format";
import { selectedNamespace } from "../lib/preferences";
import { useStore } from "../lib/store";

const HISTORY = "/corten/v1/history";
const PAGE_SIZE = 50;
const REFRESH_MS = 10_000;

interface Change {
  path: string;
  old?: unknown;
  new?: unknown;
  masked?: boolean;
}

type Operation = "create" | "update" | "delete";

interface Entry {
  revision: string;
  time: string;
  user: string;
  manager?: string;
  operation: Operation;
  object: Ref;
  changes: Change[];
}

interface Journal {
  items: Entry[];
  more: boolean;
  errors?: NodeError[];
}

interface Preview {
  operation: Operation;
  object: Ref;
  changes: Change[];
  conflicts: string[];
  warning?: string | null;
  resourceVersion: string;
}

function Changes({ changes }: { changes: Change[] }): ReactNode {
  const show = (value: unknown): string =>
    printable(typeof value === "string" ? value : JSON.stringify(value, null, 2));
  return (
    <dl className="changes">
      {changes.map((change) => (
        <div key={change.path}>
          <dt>{printable(change.path)}</dt>
          <dd>
            {change.old !== undefined && <del>{show(change.old)}</del>}
            {change.new !== undefined && <ins>{show(change.new)}</ins>}
          </dd>
        </div>
      ))}
    </dl>
  );
}

function Undo({ revision, onClose }: { revision: string; onClose: () => void }): ReactNode {
  const queries = useQueryClient();
  const [force, setForce] = useState(false);
  const path = `${HISTORY}/${revision}/undo`;
  const { data, error } = useQuery({
    queryKey: [path],
    queryFn: () => request<Preview>(path, { method: "POST", query: { dryRun: true } }),
    gcTime: 0,
    refetchOnWindowFocus: false,
  });
  const run = async (): Promise<void> => {
    await request(path, { method: "POST", query: { resourceVersion: data?.resourceVersion, force } });
    await queries.invalidateQueries({ queryKey: [HISTORY] });
  };
  const isUndone = data?.operation === "update" && data.changes.length === 0;
  const isDisabled = !data || isUndone || (data.conflicts.length > 0 && !force);
  return (
    <Confirm
      title={t("Undo revision {revision}", { revision })}
      className="wide"
      verb={t("Undo")}
      isDestructive={data?.operation === "delete"}
      isDisabled={isDisabled}
      run={run}
      onClose={onClose}
    >
      <Loaded data={data} error={error}>
        {({ operation, object, changes, conflicts, warning }) => {
          const name = `${object.kind}/${printable(object.name)}`;
          const effect = {
            create: t("This restores {name}.", { name }),
            update: t("This changes {name}:", { name }),
            delete: t("This deletes {name}.", { name }),
          };
          return (
            <>
              <p>{isUndone ? t("There is nothing to undo.") : effect[operation]}</p>
              {warning && <Notice>{translate(warning)}</Notice>}
              <Changes changes={changes} />
              {conflicts.length > 0 && (
                <Notice>
                  <p>
                    {t("These fields were changed again later:")} {printable(conflicts.join(", "))}
                  </p>
                  <Toggle label={t("Overwrite the later changes")} value={force} onChange={setForce} />
                </Notice>
              )}
            </>
          );
        }}
      </Loaded>
    </Confirm>
  );
}

function HistoryEntry({
  entry: { revision, time, user, manager, operation, object, changes },
}: {
  entry: Entry;
}): ReactNode {
  const resource = findByKind(useDiscovery().data, object);
  const verb = { create: "delete", update: "update", delete: "create" }[operation];
  const canUndo = useAllowed(verb, resource, { namespace: object.namespace });
  const badge = {
    create: <Badge text={t("Created")} tone="ok" />,
    update: <Badge text={t("Changed")} tone="warning" />,
    delete: <Badge text={t("Deleted")} tone="error" />,
  };
  return (
    <li>
      <div className="row">
        {badge[operation]}
        <ObjectLink to={object} />
        <span className="muted">{object.namespace}</span>
        <span className="spacer" />
        <span className="muted">
          {printable([user, manager, formatDate(time), `#${revision}`].filter(Boolean).join(" · "))}
        </span>
        {canUndo && (
          <DialogButton label={t("Undo")} icon={Undo2}>
            {(close) => <Undo revision={revision} onClose={close} />}
          </DialogButton>
        )}
      </div>
      {operation === "update" && <Changes changes={changes} />}
    </li>
  );
}

export function HistoryList({ query }: { query: Query }): ReactNode {
  const { data, error, hasNextPage, fetchNextPage } = useInfiniteQuery({
    queryKey: [HISTORY, query],
    queryFn: ({ pageParam, signal }) =>
      request<Journal>(HISTORY, { query: { ...query, limit: PAGE_SIZE, before: pageParam }, signal }),
    initialPageParam: "",
    getNextPageParam: ({ items, more }) => (more ? items.at(-1)?.revision : undefined),
    refetchInterval: REFRESH_MS,
  });
  return (
    <div className="card">
      <Loaded data={data?.pages} error={error}>
        {(pages) => (
          <>
            <NodeErrors errors={pages.flatMap(({ errors = [] }) => errors)} />
            {pages[0]?.items.length === 0 && !pages[0].errors?.length && (
              <Empty icon={HistoryIcon} title={t("No recorded changes")} />
            )}
            <ol className="history">
              {pages
                .flatMap(({ items }) => items)
                .map((entry) => (
                  <HistoryEntry key={entry.revision} entry={entry} />
                ))}
            </ol>
            {hasNextPage && (
              <button type="button" className="centered" onClick={() => void fetchNextPage()}>
                {t("Show older changes")}
              </button>
            )}
          </>
        )}
      </Loaded>
    </div>
  );
}

export function HistoryPage(): ReactNode {
  return (
    <Page title={t("History")}>
      <HistoryList query={{ namespace: useStore(selectedNamespace) }} />
    </Page>
  );
}
