// The user's bearer token, and whether the server accepts it and responds.

import { Store, persistent } from "../lib/store";

const TOKEN_KEY = "corten.token";

/** Empty when signed out. Unlike a cookie, local storage is not shared with other ports of the host. */
export const token = persistent<string>(TOKEN_KEY, (saved) => saved ?? "");

export type Connection = "connected" | "lost" | "expired";
export const connection = new Store<Connection>("connected");

token.subscribe(() => connection.set("connected"));

// Signing in or out in one tab applies to all.
addEventListener("storage", (event) => {
  if (event.key === TOKEN_KEY) token.set(event.newValue ?? "");
});
