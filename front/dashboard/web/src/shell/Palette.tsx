// Finds a page, a kind or a workload by name.

import { useState, type KeyboardEvent, type ReactNode } from "react";
import { useLocation } from "wouter";
import { useDiscovery } from "../api/discovery";
import { TABLE, useCollection } from "../api/live";
import {
  DEPLOYMENTS,
  PODS,
  SERVICES,
  STATEFUL_SETS,
  listPage,
  objectPage,
  resourceId,
  type Resource,
} from "../api/resources";
import { Dialog } from "../components/Dialog";
import { t } from "../i18n";
import { matchesWords } from "../lib/format";
import { selectedNamespace } from "../lib/preferences";
import { useStore } from "../lib/store";
import { DESTINATIONS, useDestinations } from "./navigation";

const MAX_RESULTS = 10;

interface Entry {
  title: string;
  detail: string;
  path: string;
  aliases?: string[];
}

function useObjectEntries(resource: Resource): Entry[] {
  const { items = [] } = useCollection(resource, { namespace: useStore(selectedNamespace) }, TABLE);
  return items.map(({ metadata }) => ({
    title: metadata.name,
    detail: `${resource.kind} · ${metadata.namespace ?? ""}`,
    path: objectPage(resource, metadata),
  }));
}

export function Palette({ onClose }: { onClose: () => void }): ReactNode {
  const [, navigate] = useLocation();
  const [{ text, active }, setState] = useState({ text: "", active: 0 });
  const kinds = useDiscovery(true).data ?? [];
  const entries: Entry[] = [
    ...useDestinations().map(({ title, path }) => ({
      title: t(title),
      detail: "",
      path,
      aliases: kinds.find((kind) => listPage(kind) === path)?.shortNames,
    })),
    ...useObjectEntries(DEPLOYMENTS),
    ...useObjectEntries(STATEFUL_SETS),
    ...useObjectEntries(SERVICES),
    ...kinds
      .filter((kind) => !DESTINATIONS.some(({ path }) => path === listPage(kind)))
      .map((kind) => ({ title: kind.kind, detail: resourceId(kind), path: listPage(kind), aliases: kind.shortNames })),
    ...useObjectEntries(PODS),
  ];
  const results = [
    ...new Set([
      ...entries.filter(({ aliases }) => aliases?.includes(text)),
      ...entries.filter(({ title, detail }) => matchesWords(`${title} ${detail}`, text)),
    ]),
  ].slice(0, MAX_RESULTS);
  const open = (entry: Entry | undefined): void => {
    if (!entry) return;
    onClose();
    navigate(entry.path);
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1 }[event.key];
    if (step !== undefined) setState({ text, active: (active + step) % Math.max(results.length, 1) });
    else if (event.key === "Enter" && !event.nativeEvent.isComposing) open(results[active]);
    else return;
    event.preventDefault();
  };
  return (
    <Dialog title={t("Go to…")} className="palette" onClose={onClose}>
      <input
        role="combobox"
        aria-expanded
        aria-controls="palette-results"
        aria-activedescendant={results[active] && `palette-${active}`}
        aria-label={t("Page, kind, workload or pod")}
        placeholder={t("Page, kind, workload or pod")}
        value={text}
        onChange={(event) => setState({ text: event.target.value, active: 0 })}
        onKeyDown={onKeyDown}
      />
      <ul id="palette-results" role="listbox" aria-label={t("Results")}>
        {results.map((entry, index) => (
          <li
            key={entry.path}
            id={`palette-${index}`}
            role="option"
            aria-selected={index === active}
            onClick={() => open(entry)}
          >
            {entry.title} <span className="muted">{entry.detail}</span>
          </li>
        ))}
      </ul>
      {results.length === 0 && <p className="muted">{t("Nothing matches the filter")}</p>}
    </Dialog>
  );
}
