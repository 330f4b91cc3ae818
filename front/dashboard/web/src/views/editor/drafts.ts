// Unsaved edits. They survive navigation, but are never written to disk, because they may hold Secrets.

import { useState } from "react";
import { token } from "../../api/session";

export interface Draft {
  text: string;
  /** What the edit started from. */
  base?: unknown;
}

const drafts = new Map<string, Draft>();

token.subscribe(() => {
  if (!token.get()) drafts.clear();
});

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

export function useDraft(key: string): [Draft | undefined, (draft: Draft | undefined) => void] {
  const [draft, setDraft] = useState(drafts.get(key));
  const save = (changed: Draft | undefined): void => {
    if (changed?.text) drafts.set(key, changed);
    else drafts.delete(key);
    setDraft(changed);
  };
  return [draft, save];
}
