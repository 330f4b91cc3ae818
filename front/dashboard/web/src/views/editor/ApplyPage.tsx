// Creates or updates objects from pasted manifests, with server-side apply.

import { useState, type ReactNode } from "react";
import { errorCode, request } from "../../api/client";
import { discover } from "../../api/discovery";
import { apiPath, findByKind, type Resource } from "../../api/resources";
import type { KubeObject, Ref } from "../../api/types";
import { patch } from "../../api/write";
import { Toggle } from "../../components/Inputs";
import { Page } from "../../components/Layout";
import { Notice } from "../../components/States";
import { ObjectLink } from "../../components/Values";
import { t } from "../../i18n";
import { selectedNamespace } from "../../lib/preferences";
import { useStore } from "../../lib/store";
import { useDraft } from "./drafts";
import { editable, isFields, parseManifests, toYaml } from "./manifest";
import { Review, type Plan } from "./Review";

function locate(manifest: unknown, resources: Resource[], defaultNamespace: string): { object: Ref; path: string } {
  const { apiVersion, kind, metadata } = isFields(manifest) ? manifest : {};
  const { name, namespace = defaultNamespace } = isFields(metadata) ? metadata : {};
  if (
    typeof apiVersion !== "string" ||
    typeof kind !== "string" ||
    typeof name !== "string" ||
    typeof namespace !== "string"
  ) {
    throw new Error(t("Each document needs apiVersion, kind and metadata.name."));
  }
  const resource = findByKind(resources, { apiVersion, kind });
  if (!resource) throw new Error(t("The server has no kind {kind} in {apiVersion}.", { kind, apiVersion }));
  const version = apiVersion.slice(apiVersion.indexOf("/") + 1);
  return { object: { apiVersion, kind, namespace, name }, path: apiPath({ ...resource, version }, namespace, name) };
}

async function planApply(
  text: string,
  namespace: string,
  force: boolean,
  onApplied: (objects: Ref[]) => void,
): Promise<Plan> {
  const resources = await discover();
  const targets = parseManifests(text).map((manifest) => ({ manifest, ...locate(manifest, resources, namespace) }));
  const query = { fieldValidation: "Strict", force };
  const [before, after]: [string[], string[]] = [[], []];
  for (const { manifest, path } of targets) {
    after.push(toYaml(editable(await patch(path, "apply", manifest, { ...query, dryRun: "All" }))));
    try {
      before.push(toYaml(editable(await request<KubeObject>(path))));
    } catch (error) {
      if (errorCode(error) !== 404) throw error;
    }
  }
  const apply = async (): Promise<void> => {
    for (const [index, { manifest, path }] of targets.entries()) {
      await patch(path, "apply", manifest, query);
      onApplied(targets.slice(0, index + 1).map(({ object }) => object));
    }
  };
  return { before: before.join("---\n"), after: after.join("---\n"), apply };
}

export default function ApplyPage(): ReactNode {
  const namespace = useStore(selectedNamespace) || "default";
  const [draft, setDraft] = useDraft("apply");
  const [force, setForce] = useState(false);
  const [applied, setApplied] = useState<Ref[]>([]);
  const [generation, setGeneration] = useState(0);
  const clear = (): void => {
    setDraft(undefined);
    setGeneration(generation + 1);
  };
  return (
    <Page title={t("Apply YAML")} fill>
      {applied.length > 0 && (
        <Notice tone="ok">
          <div className="row">
            {t("Applied:")}{" "}
            {applied.map((object, index) => (
              <ObjectLink key={index} to={object} />
            ))}
          </div>
        </Notice>
      )}
      <Review
        key={generation}
        text={draft?.text ?? ""}
        onChange={(text) => setDraft({ text })}
        plan={(text) => planApply(text, namespace, force, setApplied)}
        onApplied={clear}
      >
        <Toggle label={t("Take over fields that others manage")} value={force} onChange={setForce} />
        <span className="muted">{t("Objects without a namespace go to {namespace}.", { namespace })}</span>
      </Review>
    </Page>
  );
}
