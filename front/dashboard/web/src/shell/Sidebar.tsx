// The main navigation.

import type { ReactNode } from "react";
import { Link, useLocation } from "wouter";
import { t } from "../i18n";
import logo from "../logo.svg";
import { SECTIONS, useDestinations } from "./navigation";

export function Sidebar({ onNavigate }: { onNavigate: () => void }): ReactNode {
  const [location] = useLocation();
  const allowed = useDestinations();
  const sections = SECTIONS.map(({ title, pages }) => ({
    title,
    pages: pages.filter((page) => allowed.includes(page)),
  }));
  return (
    <nav className="sidebar" aria-label={t("Main navigation")}>
      <div className="brand">
        <img src={logo} alt="" />
        <span>Corten</span>
      </div>
      {sections.map(({ title, pages }) => (
        <div key={title ?? ""}>
          {title && pages.length > 0 && <div className="section-title">{t(title)}</div>}
          {pages.map(({ title: label, path, icon: Icon }) => (
            <Link
              key={path}
              href={path}
              onClick={onNavigate}
              aria-label={t(label)}
              aria-current={location === path || location.startsWith(`${path}/`) ? "page" : undefined}
            >
              <Icon aria-hidden />
              <span>{t(label)}</span>
            </Link>
          ))}
        </div>
      ))}
    </nav>
  );
}
