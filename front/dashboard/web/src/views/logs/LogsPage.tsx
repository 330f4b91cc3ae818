// Log search across the pods of a namespace or the cluster.

import { useState, type ReactNode } from "react";
import { Page } from "../../components/Layout";
import { t } from "../../i18n";
import { selectedNamespace } from "../../lib/preferences";
import { useStore } from "../../lib/store";
import { useDebounced } from "../../lib/time";
import { LogViewer } from "./LogViewer";

export function LogsPage(): ReactNode {
  const [selector, setSelector] = useState("");
  return (
    <Page title={t("Logs")} fill>
      <LogViewer scope={{ namespace: useStore(selectedNamespace), selector: useDebounced(selector, 500) }}>
        <input
          aria-label={t("Label selector")}
          placeholder={t("Label selector")}
          spellCheck={false}
          value={selector}
          onChange={(event) => setSelector(event.target.value)}
        />
      </LogViewer>
    </Page>
  );
}
