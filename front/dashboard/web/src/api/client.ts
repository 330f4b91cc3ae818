// Requests to the API server.

import { t } from "../i18n";
import { connection, token } from "./session";

const TIMEOUT_MS = 30_000;
/** The server limits objects to a few MiB, so a longer line means a broken stream. */
const MAX_LINE_LENGTH = 16 << 20;

/** A failed request. `code` is the HTTP status, or 0 if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
  ) {
    super(message);
  }
}

export function errorCode(error: unknown): number | undefined {
  return error instanceof ApiError ? error.code : undefined;
}

export function toError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

export type Query = Record<string, string | number | boolean | undefined>;

export interface Options {
  method?: "POST" | "PUT" | "PATCH" | "DELETE";
  query?: Query;
  body?: unknown;
  contentType?: string;
  accept?: string;
  signal?: AbortSignal;
  /** Replaces the session's token; empty for none. */
  bearer?: string;
}

/** Appends the parameters that are not empty or false. */
export function withQuery(path: string, query: Query = {}): string {
  const present = Object.entries(query).filter(([, value]) => value !== undefined && value !== "" && value !== false);
  const text = new URLSearchParams(present.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}?${text}` : path;
}

function unreachable(): ApiError {
  return new ApiError(0, t("The server is not responding."));
}

/** Sends a request and returns a successful response. The timeout covers only the response's head. */
export async function send(path: string, options: Options = {}): Promise<Response> {
  const { method = "GET", query, body, signal, bearer = token.get() } = options;
  const headers = new Headers({ Accept: options.accept ?? "application/json" });
  if (bearer) headers.set("Authorization", `Bearer ${bearer}`);
  if (body !== undefined) headers.set("Content-Type", options.contentType ?? "application/json");
  const timeout = new AbortController();
  const timer = setTimeout(() => timeout.abort(), TIMEOUT_MS);
  let response: Response;
  try {
    response = await fetch(withQuery(path, query), {
      method,
      headers,
      body: body === undefined ? null : JSON.stringify(body),
      signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal,
      cache: "no-store",
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    if (!timeout.signal.aborted && connection.get() === "connected") connection.set("lost");
    throw unreachable();
  } finally {
    clearTimeout(timer);
  }
  if (bearer && bearer === token.get()) connection.set(response.status === 401 ? "expired" : "connected");
  if (!response.ok) throw new ApiError(response.status, await failureMessage(response));
  return response;
}

async function failureMessage(response: Response): Promise<string> {
  const text = await response.text().catch(() => "");
  try {
    return (JSON.parse(text) as { message?: string }).message ?? text;
  } catch {
    return text || `HTTP ${response.status}`;
  }
}

export async function request<T>(path: string, options?: Options): Promise<T> {
  return (await (await send(path, options)).json()) as T;
}

/** Reads a response of newline-delimited JSON until it ends. */
export async function readLines(response: Response, onValue: (value: unknown) => void): Promise<void> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let pending = "";
  try {
    while (reader) {
      const chunk = await reader.read().catch(() => Promise.reject(unreachable()));
      if (chunk.done) return;
      const lines = (pending + chunk.value).split("\n");
      pending = lines.pop() ?? "";
      if (pending.length > MAX_LINE_LENGTH) throw unreachable();
      for (const line of lines) if (line) onValue(JSON.parse(line));
    }
  } finally {
    reader?.cancel().catch(() => undefined);
  }
}
