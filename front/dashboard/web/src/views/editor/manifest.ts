// Converts between objects and YAML, and computes the patch for an edit.

import { parseAllDocuments, stringify, type Tags } from "yaml";

type Fields = Record<string, unknown>;

const SERVER_FIELDS = ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields"];

export function isFields(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function without(fields: Fields, names: string[]): Fields {
  return Object.fromEntries(Object.entries(fields).filter(([name]) => !names.includes(name)));
}

function withMetadata(object: object, omitted: string[]): Fields {
  const { apiVersion, kind, metadata, ...rest } = object as Fields;
  const { name, namespace, ...others } = metadata as Fields;
  return {
    apiVersion,
    kind,
    metadata: { name, ...(namespace ? { namespace } : {}), ...without(others, omitted) },
    ...rest,
  };
}

/** The object as `kubectl get -o yaml` shows it. */
export function viewable(object: object): Fields {
  return withMetadata(object, ["managedFields"]);
}

/** The fields that a user can change. */
export function editable(object: object): Fields {
  return without(withMetadata(object, SERVER_FIELDS), ["status"]);
}

/** Quotes strings such as `yes` and `0644`, which kubectl would read as other types. */
export function toYaml(value: unknown): string {
  return stringify(value, { compat: "yaml-1.1", lineWidth: 0, aliasDuplicateObjects: false });
}

/** Reads YAML as kubectl does: version 1.1, but dates and times stay strings. Empty documents are skipped. */
export function parseManifests(text: string): unknown[] {
  const customTags = (tags: Tags): Tags =>
    tags.filter(
      (tag) =>
        typeof tag === "string" || !(tag.tag.endsWith(":timestamp") || ("format" in tag && tag.format === "TIME")),
    );
  const values = [...parseAllDocuments(text, { version: "1.1", customTags })].map((document): unknown => {
    if (document.errors[0]) throw document.errors[0];
    return document.toJS();
  });
  return values.filter((value) => value !== null);
}

/** The JSON merge patch from `before` to `after`, or undefined if they are equal. */
export function mergePatch(before: unknown, after: unknown): unknown {
  if (!isFields(before) || !isFields(after))
    return JSON.stringify(before) === JSON.stringify(after) ? undefined : after;
  const own = (fields: Fields, name: string): unknown => (Object.hasOwn(fields, name) ? fields[name] : undefined);
  const changes = [...new Set([...Object.keys(before), ...Object.keys(after)])]
    .map((name) => [name, Object.hasOwn(after, name) ? mergePatch(own(before, name), after[name]) : null] as const)
    .filter(([, change]) => change !== undefined);
  return changes.length > 0 ? Object.fromEntries(changes) : undefined;
}
