// Observable values that live outside React.

import { useSyncExternalStore } from "react";

export class Store<T> {
  private readonly listeners = new Set<() => void>();

  constructor(private value: T) {}

  readonly get = (): T => this.value;

  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };

  set(value: T): void {
    if (Object.is(value, this.value)) return;
    this.value = value;
    for (const listener of [...this.listeners]) listener();
  }
}

export function useStore<T>(store: Store<T>): T {
  return useSyncExternalStore(store.subscribe, store.get);
}

/** A string that is saved in the browser. `parse` supplies the default, and rejects values of other versions. */
export function persistent<T extends string>(key: string, parse: (saved: string | null) => T): Store<T> {
  const store = new Store(parse(localStorage.getItem(key)));
  store.subscribe(() => localStorage.setItem(key, store.get()));
  return store;
}
