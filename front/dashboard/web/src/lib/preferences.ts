// The user's theme, language and namespace.

import { persistent } from "./store";

export type Theme = "system" | "light" | "dark";
export type Language = "en" | "zh";

export const theme = persistent<Theme>("corten.theme", (saved) =>
  saved === "light" || saved === "dark" ? saved : "system",
);

export const language = persistent<Language>("corten.language", (saved) =>
  (saved ?? navigator.language).startsWith("zh") ? "zh" : "en",
);

/** Empty for all namespaces. */
export const selectedNamespace = persistent<string>("corten.namespace", (saved) => saved ?? "");
