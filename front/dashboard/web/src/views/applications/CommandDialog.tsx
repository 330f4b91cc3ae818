// The dialog of every change to an application.

import { useState, type ReactNode } from "react";
import { Confirm, Result } from "../../components/Dialog";
import { Toggle } from "../../components/Inputs";
import { Notice } from "../../components/States";
import { t } from "../../i18n";
import { printable, stripColors } from "../../lib/format";
import { runCommand, type Action } from "./commands";
import type { Application } from "./model";

interface Props {
  title: string;
  verb: string;
  isDestructive?: boolean;
  action: Action;
  application: Application;
  onClose: () => void;
  children: ReactNode;
}

/** Asks, runs the command and shows its output. Render it outside tables, whose rows the command changes. */
export function CommandDialog({ application, action, children, ...props }: Props): ReactNode {
  const [lines, setLines] = useState<string[]>([]);
  const [isChecked, setChecked] = useState(true);
  const [isDone, setDone] = useState(false);
  const hasCheck = action.type === "addHost" || (action.type !== "rollback" && application.ingresses.length > 0);
  const run = (): Promise<string> => {
    setLines([]);
    return runCommand(application, action, (line) => setLines((earlier) => [...earlier, line]), !isChecked);
  };
  const output = lines.length > 0 && (
    <div className="command-output" role="log" aria-label={t("Progress")} tabIndex={0}>
      <pre>{printable(stripColors(lines.join("\n")))}</pre>
    </div>
  );
  // The output stays in view, because a command that succeeds can have warnings.
  if (isDone) {
    return (
      <Result title={props.title} onClose={props.onClose}>
        <Notice tone="ok">{t("The change was made.")}</Notice>
        {output}
      </Result>
    );
  }
  return (
    <Confirm
      {...props}
      run={run}
      onSuccess={() => setDone(true)}
      pending={t("The command continues if you close this dialog or the page.")}
    >
      {children}
      {hasCheck && <Toggle label={t("Check that the URLs respond")} value={isChecked} onChange={setChecked} />}
      {output}
    </Confirm>
  );
}
