// Editing YAML in two steps: a dry run shows the differences, and only then can they be applied.

import { useMutation } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { ErrorNotice, Notice } from "../../components/States";
import { t } from "../../i18n";
import { CodeEditor } from "./CodeEditor";

/** The result of a dry run. */
export interface Plan {
  before: string;
  after: string;
  apply: () => Promise<void>;
}

interface Props {
  text: string;
  onChange: (text: string) => void;
  plan: (text: string) => Promise<Plan>;
  onApplied: () => void;
  /** More controls. */
  children?: ReactNode;
}

export function Review({ text, onChange, plan, onApplied, children }: Props): ReactNode {
  const dryRun = useMutation({ mutationFn: plan });
  const write = useMutation({
    mutationFn: ({ apply }: Plan) => apply(),
    onSuccess: onApplied,
    onSettled: () => dryRun.reset(),
  });
  const planned = dryRun.data;
  const isUnchanged = planned && planned.before === planned.after;
  const review = (): void => {
    write.reset();
    dryRun.mutate(text);
  };
  return (
    <div className="card fill">
      <div className="toolbar">
        {planned ? (
          <>
            <button
              type="button"
              className="primary"
              disabled={write.isPending || isUnchanged}
              onClick={() => write.mutate(planned)}
            >
              {t("Apply")}
            </button>
            <button type="button" onClick={() => dryRun.reset()}>
              {t("Back to editing")}
            </button>
            <span className="muted">{t("This is the result of a dry run. Nothing has changed yet.")}</span>
          </>
        ) : (
          <>
            <button type="button" className="primary" disabled={dryRun.isPending || !text.trim()} onClick={review}>
              {t("Review changes")}
            </button>
            {children}
          </>
        )}
      </div>
      <ErrorNotice error={dryRun.error ?? write.error} />
      {isUnchanged && <Notice tone="neutral">{t("This would change nothing.")}</Notice>}
      {planned && <CodeEditor label={t("Differences")} text={planned.after} original={planned.before} />}
      {/* Hidden and not removed, to keep the cursor and the undo history. */}
      <div className="editor-slot" hidden={planned !== undefined}>
        <CodeEditor label="YAML" text={text} onChange={onChange} />
      </div>
    </div>
  );
}
