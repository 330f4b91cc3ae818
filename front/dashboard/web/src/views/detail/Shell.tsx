// A terminal in one of a pod's containers.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { Lock, RefreshCw, SquareTerminal } from "lucide-react";
import { useEffect, useRef, useState, type ReactNode } from "react";
import { useAllowed } from "../../api/auth";
import { exec } from "../../api/exec";
import { PODS } from "../../api/resources";
import type { Metadata, Pod } from "../../api/types";
import { Select } from "../../components/Inputs";
import { Empty, Loading, Notice } from "../../components/States";
import { t } from "../../i18n";
import { printable } from "../../lib/format";
import { addNonceToNewStyles } from "../../lib/nonce";

const COMMAND = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];

export default function Shell({ pod }: { pod: Pod }): ReactNode {
  const { containerStatuses = [], initContainerStatuses = [] } = pod.status ?? {};
  const running = [...containerStatuses, ...initContainerStatuses]
    .filter(({ state }) => state?.running)
    .map(({ name }) => name);
  const [chosen, setChosen] = useState<string>();
  const [attempt, setAttempt] = useState(0);
  const isAllowed = useAllowed("create", PODS, pod.metadata, "exec");
  const container = chosen ?? running[0];
  if (isAllowed === undefined) return <Loading />;
  if (!isAllowed) return <Empty icon={Lock} title={t("You do not have permission to open a shell")} />;
  if (!container) return <Empty icon={SquareTerminal} title={t("No container of this pod is running")} />;
  return (
    <div className="card fill">
      <div className="toolbar">
        <Select
          label={t("Container")}
          value={container}
          onChange={setChosen}
          options={running.map((name) => [name, name] as const)}
        />
        <button type="button" onClick={() => setAttempt(attempt + 1)}>
          <RefreshCw aria-hidden />
          {t("Reconnect")}
        </button>
        <span className="muted">{t("Shift+Tab leaves the terminal.")}</span>
      </div>
      <Session key={`${container}/${attempt}`} pod={pod.metadata} container={container} />
    </div>
  );
}

function Session({ pod, container }: { pod: Metadata; container: string }): ReactNode {
  const element = useRef<HTMLDivElement>(null);
  const [target] = useState(pod);
  const [ending, setEnding] = useState<string>();
  useEffect(() => {
    if (!element.current) return;
    addNonceToNewStyles();
    const terminal = new Terminal({
      fontSize: 13,
      fontFamily: getComputedStyle(element.current).fontFamily,
      theme: { background: "#151312" },
      linkHandler: { activate: () => undefined },
    });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    terminal.open(element.current);
    terminal.attachCustomKeyEventHandler(({ key, shiftKey }) => !(key === "Tab" && shiftKey));
    const session = exec(target, container, COMMAND, {
      onOpen: () => session.resize(terminal.cols, terminal.rows),
      onOutput: (data) => terminal.write(data),
      onClose: (status) =>
        setEnding(
          status
            ? `${t("The shell has exited.")} ${status.message ?? ""}`
            : t("The connection failed or was lost. The node may be unreachable."),
        ),
    });
    terminal.onData(session.write);
    terminal.onResize(({ cols, rows }) => session.resize(cols, rows));
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(element.current);
    terminal.focus();
    return () => {
      observer.disconnect();
      session.close();
      terminal.dispose();
    };
  }, [target, container]);
  return (
    <>
      {ending && <Notice>{printable(ending)}</Notice>}
      <div className="terminal-frame">
        <div ref={element} />
      </div>
    </>
  );
}
