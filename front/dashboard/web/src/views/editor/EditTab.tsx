// Shows an object as YAML, and edits it.

import { Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { useAllowed } from "../../api/auth";
import { request } from "../../api/client";
import { apiPath } from "../../api/resources";
import type { KubeObject } from "../../api/types";
import { patch } from "../../api/write";
import { t } from "../../i18n";
import type { Subject } from "../detail/kinds";
import { CodeEditor } from "./CodeEditor";
import { useDraft } from "./drafts";
import { editable, isFields, mergePatch, parseManifests, toYaml, viewable } from "./manifest";
import { Review, type Plan } from "./Review";

/** Sends only the edited fields, like `kubectl edit`, so that changes of the status do not cause conflicts. */
async function planEdit(path: string, base: unknown, text: string): Promise<Plan> {
  const [edited, ...others] = parseManifests(text);
  if (!isFields(edited) || others.length > 0) throw new Error(t("Expected exactly one object."));
  const changes = (mergePatch(base, edited) ?? {}) as { metadata?: object };
  const before = toYaml(editable(await request<KubeObject>(path)));
  const after = toYaml(editable(await patch(path, "merge", changes, { dryRun: "All", fieldValidation: "Strict" })));
  const apply = async (): Promise<void> => {
    const current = await request<KubeObject>(path);
    if (toYaml(editable(current)) !== before)
      throw new Error(t("The object was changed in the meantime. Review your changes again."));
    const metadata = { ...changes.metadata, resourceVersion: current.metadata.resourceVersion };
    await patch(path, "merge", { ...changes, metadata }, { fieldValidation: "Strict" });
  };
  return { before, after, apply };
}

export default function EditTab({ resource, object }: Subject): ReactNode {
  const path = apiPath(resource, object.metadata.namespace, object.metadata.name);
  const [draft, setDraft] = useDraft(path);
  const canEdit = useAllowed("patch", resource, object.metadata);
  if (draft) {
    return (
      <Review
        text={draft.text}
        onChange={(text) => setDraft({ ...draft, text })}
        plan={(text) => planEdit(path, draft.base, text)}
        onApplied={() => setDraft(undefined)}
      >
        <button type="button" onClick={() => setDraft(undefined)}>
          {t("Discard")}
        </button>
      </Review>
    );
  }
  return (
    <div className="card fill">
      {canEdit && (
        <div className="toolbar">
          <button type="button" onClick={() => setDraft({ base: editable(object), text: toYaml(editable(object)) })}>
            <Pencil aria-hidden />
            {t("Edit")}
          </button>
        </div>
      )}
      <CodeEditor label="YAML" text={toYaml(viewable(object))} />
    </div>
  );
}
