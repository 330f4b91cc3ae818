// Label selectors.

import type { LabelSelector, Labels } from "../api/types";

/** Returns the selector in the syntax of the `labelSelector` parameter. */
export function selectorText({ matchLabels = {}, matchExpressions = [] }: LabelSelector): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${operator.toLowerCase()} (${values.join(",")})`;
  });
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}

/** A Service's selector: an empty one selects nothing. */
export function selects(selector: Labels | undefined, labels: Labels | undefined): boolean {
  const required = Object.entries(selector ?? {});
  return required.length > 0 && required.every(([key, value]) => labels?.[key] === value);
}
