// The namespace, search, preferences and user.

import { Keyboard, LogOut, Menu, Plus, Search, X } from "lucide-react";
import { useState, type ReactNode } from "react";
import { Link } from "wouter";
import { signOut, useOwnNamespaces, useUser } from "../api/auth";
import { errorCode } from "../api/client";
import { TABLE, useCollection } from "../api/live";
import { NAMESPACES } from "../api/resources";
import { Select } from "../components/Inputs";
import { t } from "../i18n";
import { language, selectedNamespace, theme } from "../lib/preferences";
import { useStore } from "../lib/store";
import { Palette } from "./Palette";
import { ShortcutHelp, useShortcuts, type Overlay } from "./Shortcuts";

/** On a phone, the menu holds the sidebar and the less used controls. */
export function TopBar({ isMenuOpen, onMenu }: { isMenuOpen: boolean; onMenu: () => void }): ReactNode {
  const [overlay, setOverlay] = useState<Overlay>();
  const close = (): void => setOverlay(undefined);
  const user = useUser().data;
  useShortcuts(setOverlay);
  return (
    <header className="top-bar">
      <button
        type="button"
        className="plain menu-button"
        aria-label={t("Menu")}
        aria-expanded={isMenuOpen}
        onClick={onMenu}
      >
        {isMenuOpen ? <X aria-hidden /> : <Menu aria-hidden />}
      </button>
      <NamespacePicker />
      <button type="button" className="search-button" onClick={() => setOverlay("palette")}>
        <Search aria-hidden />
        <span>{t("Go to…")}</span>
        <kbd>Ctrl K</kbd>
      </button>
      <div className="top-bar-controls">
        <Link href="/apply" className="button">
          <Plus aria-hidden />
          {t("Apply YAML")}
        </Link>
        <Preferences />
        <button
          type="button"
          className="plain shortcuts-button"
          aria-label={t("Keyboard shortcuts")}
          title={t("Keyboard shortcuts")}
          onClick={() => setOverlay("help")}
        >
          <Keyboard aria-hidden />
        </button>
        <span className="user" title={user}>
          {user}
        </span>
        <button
          type="button"
          className="plain"
          aria-label={t("Sign out")}
          title={t("Sign out")}
          onClick={() => void signOut()}
        >
          <LogOut aria-hidden />
        </button>
      </div>
      {overlay === "palette" && <Palette onClose={close} />}
      {overlay === "help" && <ShortcutHelp onClose={close} />}
    </header>
  );
}

export function Preferences(): ReactNode {
  return (
    <>
      <Select
        label={t("Theme")}
        value={useStore(theme)}
        onChange={(value) => theme.set(value)}
        options={[
          ["system", t("System theme")],
          ["light", t("Light")],
          ["dark", t("Dark")],
        ]}
      />
      <Select
        label={t("Language")}
        value={useStore(language)}
        onChange={(value) => language.set(value)}
        options={[
          ["en", "English"],
          ["zh", "中文"],
        ]}
      />
    </>
  );
}

/** A user who may not list namespaces chooses among their own, or else types the name. */
function NamespacePicker(): ReactNode {
  const selected = useStore(selectedNamespace);
  const { items = [], error } = useCollection(NAMESPACES, {}, TABLE);
  const own = useOwnNamespaces().data?.items ?? [];
  const isRefused = errorCode(error) === 403;
  if (isRefused && own.length === 0) {
    return (
      <input
        key={selected}
        aria-label={t("Namespace")}
        placeholder={t("All namespaces")}
        defaultValue={selected}
        onBlur={(event) => selectedNamespace.set(event.target.value.trim())}
        onKeyDown={(event) => {
          if (event.key === "Enter") event.currentTarget.blur();
        }}
      />
    );
  }
  const names = [...new Set([selected, ...own, ...items.map(({ metadata }) => metadata.name)])].filter(Boolean).sort();
  const options = names.map((name) => [name, name] as const);
  return (
    <Select
      label={t("Namespace")}
      value={selected}
      onChange={(name) => selectedNamespace.set(name)}
      options={own.length > 0 ? options : [["", t("All namespaces")], ...options]}
    />
  );
}
