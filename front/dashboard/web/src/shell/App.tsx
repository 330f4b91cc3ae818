// The frame around every page.

import { QueryClient, QueryClientProvider } from "@tanstack/react-query";
import { Component, Suspense, useEffect, useState, type ReactNode } from "react";
import { Router, useLocation } from "wouter";
import { useOwnNamespaces } from "../api/auth";
import { send } from "../api/client";
import { connection, token } from "../api/session";
import { Dialog } from "../components/Dialog";
import { Failure, Loading, Notice } from "../components/States";
import { t } from "../i18n";
import { language } from "../lib/preferences";
import { useStore } from "../lib/store";
import { UndoDialog } from "../views/history/Undo";
import { Routes } from "./Routes";
import { Sidebar } from "./Sidebar";
import { SignInForm, SignInPage } from "./SignIn";
import { TopBar } from "./TopBar";

const PROBE_MS = 2000;

// The browser's idea of being offline says nothing about a server on this machine or network.
const queries = new QueryClient({
  defaultOptions: {
    queries: { retry: false, networkMode: "always", gcTime: 60_000 },
    mutations: { networkMode: "always" },
  },
});
// Nothing that one user loaded is shown to the next.
token.subscribe(() => void queries.resetQueries());
connection.subscribe(() => {
  if (connection.get() === "connected") void queries.invalidateQueries();
});

export function App(): ReactNode {
  useStore(language);
  // A new token restarts the watches, which run as the user who opened them.
  const bearer = useStore(token);
  return (
    <QueryClientProvider client={queries}>
      <Router base="/ui">{bearer ? <Frame key={bearer} /> : <SignInPage />}</Router>
    </QueryClientProvider>
  );
}

function Frame(): ReactNode {
  const state = useStore(connection);
  const [location] = useLocation();
  // The pages wait for the namespace in which the user starts.
  const hasNamespace = useOwnNamespaces().isFetched;
  const [isMenuOpen, setMenuOpen] = useState(false);
  useEffect(() => setMenuOpen(false), [location]);
  useEffect(() => {
    if (state !== "lost") return;
    const timer = setInterval(() => void send("/version").catch(() => undefined), PROBE_MS);
    return () => clearInterval(timer);
  }, [state]);
  return (
    <div className={isMenuOpen ? "frame menu-open" : "frame"}>
      <a className="skip" href="#main">
        {t("Skip to content")}
      </a>
      <Sidebar onNavigate={() => setMenuOpen(false)} />
      <TopBar isMenuOpen={isMenuOpen} onMenu={() => setMenuOpen(!isMenuOpen)} />
      <main id="main" tabIndex={-1}>
        {state === "lost" && (
          <Notice tone="error">
            <strong>{t("Connection to the server lost.")}</strong> {t("What you see may be out of date. Reconnecting…")}
          </Notice>
        )}
        <ErrorBoundary location={location}>
          <Suspense fallback={<Loading />}>{hasNamespace ? <Routes /> : <Loading />}</Suspense>
        </ErrorBoundary>
      </main>
      <UndoDialog />
      {state === "expired" && (
        <Dialog title={t("Your sign-in has expired")}>
          <SignInForm />
        </Dialog>
      )}
    </div>
  );
}

interface BoundaryProps {
  location: string;
  children: ReactNode;
}

/** Keeps the navigation usable when a page fails to load or render. */
class ErrorBoundary extends Component<BoundaryProps, { error?: Error }> {
  override state: { error?: Error } = {};

  static getDerivedStateFromError(error: Error): { error: Error } {
    return { error };
  }

  override componentDidUpdate(previous: BoundaryProps): void {
    if (this.state.error && previous.location !== this.props.location) this.setState({ error: undefined });
  }

  override render(): ReactNode {
    if (!this.state.error) return this.props.children;
    return (
      <div className="page">
        <Failure error={this.state.error} />
        <button type="button" className="centered" onClick={() => location.reload()}>
          {t("Reload the page")}
        </button>
      </div>
    );
  }
}
