// Keyboard shortcuts that work on every page.

import { useEffect, type ReactNode } from "react";
import { useLocation } from "wouter";
import { Dialog } from "../components/Dialog";
import { t } from "../i18n";
import { DESTINATIONS, useDestinations } from "./navigation";

export type Overlay = "palette" | "help" | undefined;

export function useShortcuts(open: (overlay: Overlay) => void): void {
  const [, navigate] = useLocation();
  useEffect(() => {
    let previous = "";
    const handle = (event: KeyboardEvent): void => {
      const target = event.target as HTMLElement;
      if (event.defaultPrevented || target.closest("dialog, .xterm")) return;
      const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
      const isPalette = hasModifier && event.key === "k";
      if (!isPalette && (hasModifier || target.closest("input, select, textarea, [contenteditable]"))) return;
      const destination = previous === "g" ? DESTINATIONS.find(({ key }) => key === event.key) : undefined;
      previous = event.key;
      if (isPalette || event.key === ":") open("palette");
      else if (event.key === "?") open("help");
      else if (event.key === "/") document.querySelector<HTMLElement>("[data-filter]")?.focus();
      else if (event.key === "j") document.querySelector<HTMLElement>("tbody tr[aria-rowindex]")?.focus();
      else if (destination) navigate(destination.path);
      else return;
      event.preventDefault();
    };
    addEventListener("keydown", handle);
    return () => removeEventListener("keydown", handle);
  }, [open, navigate]);
}

export function ShortcutHelp({ onClose }: { onClose: () => void }): ReactNode {
  const shortcuts = [
    ["Ctrl K", t("Go to…")],
    ["/", t("Filter")],
    ["j k ↓ ↑", t("Move between rows")],
    ["Enter", t("Open the row")],
    ...useDestinations().flatMap(({ key, title }) => (key ? [[`g ${key}`, t(title)]] : [])),
  ];
  return (
    <Dialog title={t("Keyboard shortcuts")} onClose={onClose}>
      <dl className="shortcuts">
        {shortcuts.map(([keys, action]) => (
          <div key={keys}>
            <dt>{action}</dt>
            <dd>
              <kbd>{keys}</kbd>
            </dd>
          </div>
        ))}
      </dl>
      <div className="buttons">
        <button type="button" onClick={onClose}>
          {t("Close")}
        </button>
      </div>
    </Dialog>
  );
}
