// A live copy of a collection: lists it in pages, then watches it, and resumes after failures.

import { Store } from "../lib/store";
import { sleep } from "../lib/time";
import { ApiError, errorCode, readLines, request, send, toError, type Query } from "./client";
import type { Metadata } from "./types";

const PAGE_SIZE = 2000;
/** Changes are published in batches, so that a busy cluster does not cause a render per event. */
const BATCH_MS = 200;
const MIN_RETRY_MS = 500;
const MAX_RETRY_MS = 5000;
/** A watch is renewed this often, which also checks that the token is still valid. */
const WATCH_SECONDS = 300;
const POLL_MS = 15_000;

export interface TableColumn {
  name: string;
  type: string;
  priority: number;
}

/** A list, a table or a single object. */
export interface Payload {
  metadata: Partial<Metadata> & { continue?: string };
  columnDefinitions?: TableColumn[] | null;
}

/** How a collection is requested, and what is kept of each object. */
export interface Format<T> {
  accept?: string;
  decode: (payload: Payload) => T[];
}

export interface Snapshot<T> {
  /** Undefined until the first list has succeeded. */
  items?: T[];
  columns?: TableColumn[];
  /** The latest failure. If there are items too, they may be out of date. */
  error?: Error;
}

export class Collection<T extends { metadata: Metadata }> extends Store<Snapshot<T>> {
  private items = new Map<string, T>();
  private columns?: TableColumn[];
  private resourceVersion?: string;
  private batch?: number;

  constructor(
    private readonly path: string,
    private readonly query: Query,
    private readonly format: Format<T>,
  ) {
    super({});
  }

  async run(signal: AbortSignal): Promise<void> {
    const isStopped = (): boolean => signal.aborted;
    let delay = MIN_RETRY_MS;
    while (!isStopped()) {
      try {
        if (this.resourceVersion === undefined) await this.list(signal);
        await this.watch(signal);
        delay = MIN_RETRY_MS;
      } catch (error) {
        if (isStopped()) break;
        const code = errorCode(error);
        // Only a lost connection is safe to resume from.
        if (code !== 0) this.resourceVersion = undefined;
        // 405: some aggregated APIs cannot be watched.
        const isPolled = code === 405 && this.get().items !== undefined;
        if (!isPolled && code !== 410) this.set({ ...this.get(), error: toError(error) });
        delay = isPolled || code === 403 ? POLL_MS : Math.min(delay * 2, MAX_RETRY_MS);
      }
      await sleep(delay, signal);
    }
    clearTimeout(this.batch);
  }

  private async list(signal: AbortSignal): Promise<void> {
    const items = new Map<string, T>();
    let page: Payload | undefined;
    do {
      const query = { ...this.query, limit: PAGE_SIZE, continue: page?.metadata.continue };
      page = await request<Payload>(this.path, { query, accept: this.format.accept, signal });
      this.columns = page.columnDefinitions ?? this.columns;
      for (const item of this.format.decode(page)) items.set(keyOf(item), item);
    } while (page.metadata.continue);
    this.items = items;
    this.resourceVersion = page.metadata.resourceVersion ?? "";
    this.publish(undefined);
  }

  private async watch(signal: AbortSignal): Promise<void> {
    const { resourceVersion } = this;
    const query = {
      ...this.query,
      watch: true,
      allowWatchBookmarks: true,
      timeoutSeconds: WATCH_SECONDS,
      resourceVersion,
    };
    const response = await send(this.path, { query, accept: this.format.accept, signal });
    if (this.get().error) this.publish(undefined);
    await readLines(response, (event) => this.apply(event as { type: string; object: unknown }));
  }

  private apply({ type, object }: { type: string; object: unknown }): void {
    if (type === "ERROR") {
      const { code, message } = object as { code: number; message: string };
      throw new ApiError(code, message);
    }
    const payload = object as Payload;
    this.resourceVersion = payload.metadata.resourceVersion;
    if (type === "BOOKMARK") return;
    for (const item of this.format.decode(payload)) {
      if (type === "DELETED") this.items.delete(keyOf(item));
      else this.items.set(keyOf(item), item);
    }
    this.batch ??= window.setTimeout(() => this.publish(this.get().error), BATCH_MS);
  }

  private publish(error: Error | undefined): void {
    clearTimeout(this.batch);
    this.batch = undefined;
    this.set({ items: [...this.items.values()], columns: this.columns, error });
  }
}

export function keyOf({ metadata }: { metadata: Pick<Metadata, "namespace" | "name"> }): string {
  return `${metadata.namespace ?? ""}/${metadata.name}`;
}
