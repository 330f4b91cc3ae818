// Translations. The English text is the key, so the type checker finds a message without a translation.

import { language } from "../lib/preferences";
import { zh } from "./zh";

export type Message = keyof typeof zh;

/** Translates a message and fills in its `{placeholders}`. */
export function t(message: Message, values: Record<string, string | number> = {}): string {
  return translate(message).replace(/\{(\w+)\}/g, (placeholder, name: string) => String(values[name] ?? placeholder));
}

/** Translates text from the server, such as a column title, if there is a translation. */
export function translate(text: string): string {
  return language.get() === "zh" && Object.hasOwn(zh, text) ? zh[text as Message] : text;
}

export function locale(): string {
  return language.get() === "zh" ? "zh-CN" : "en";
}
