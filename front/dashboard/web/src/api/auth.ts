// Signing in and out, and the user's permissions.

import { useQuery, type UseQueryOptions, type UseQueryResult } from "@tanstack/react-query";
import { t } from "../i18n";
import { selectedNamespace } from "../lib/preferences";
import { useStore } from "../lib/store";
import { errorCode, request, send } from "./client";
import type { Resource } from "./resources";
import { token } from "./session";

const SESSION = "/ui/session";
const ACCESS_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const PENDING_KEY = "corten.pending-sign-in";

async function userName(bearer?: string): Promise<string> {
  const review = await request<{ status: { userInfo: { username: string } } }>(
    "/apis/authentication.k8s.io/v1/selfsubjectreviews",
    {
      method: "POST",
      body: { apiVersion: "authentication.k8s.io/v1", kind: "SelfSubjectReview" },
      bearer,
    },
  );
  return review.status.userInfo.username;
}

export function useUser(): UseQueryResult<string> {
  return useQuery({ queryKey: ["user", useStore(token)], queryFn: () => userName(), staleTime: Infinity });
}

/** Exchanges the code of a link from `corten dashboard` for a session. */
export async function signInWithCode(code: string): Promise<void> {
  try {
    token.set((await request<{ token: string }>(SESSION, { method: "POST", body: { code }, bearer: "" })).token);
  } catch (error) {
    throw errorCode(error) === 401 ? new Error(t("This sign-in link has expired or was already used.")) : error;
  }
}

/** The server's OpenID provider; null if it has none. */
export function useIssuer(): string | null | undefined {
  const queryFn = (): Promise<{ issuer: string | null }> => request(SESSION, { bearer: "" });
  return useQuery({ queryKey: ["issuer"], queryFn, staleTime: Infinity }).data?.issuer;
}

interface Pending {
  attempt: { state: string };
  /** The page to return to. */
  page: string;
}

/** Sends the browser to the provider. Only this tab can complete the sign-in. */
export async function goToProvider(): Promise<void> {
  const { url, attempt } = await request<{ url: string; attempt: Pending["attempt"] }>(SESSION, {
    method: "POST",
    body: { redirect: `${location.origin}/ui/` },
    bearer: "",
  });
  sessionStorage.setItem(PENDING_KEY, JSON.stringify({ attempt, page: location.href }));
  location.assign(url);
}

/** Completes a sign-in if the provider has just sent the browser back. */
export async function returnFromProvider(): Promise<void> {
  const query = new URLSearchParams(location.search);
  const pending = JSON.parse(sessionStorage.getItem(PENDING_KEY) ?? "null") as Pending | null;
  if (pending?.attempt.state !== query.get("state")) return;
  sessionStorage.removeItem(PENDING_KEY);
  history.replaceState(null, "", pending.page);
  const body = { code: query.get("code"), attempt: pending.attempt };
  if (body.code === null) throw new Error(query.get("error_description") ?? query.get("error") ?? "");
  token.set((await request<{ token: string }>(SESSION, { method: "POST", body, bearer: "" })).token);
  location.reload();
}

/** Signs in with a bearer token, or with a pasted link. */
export async function signIn(pasted: string): Promise<void> {
  const bearer = pasted.trim();
  const code = /#code=(\S+)$/.exec(bearer)?.[1];
  if (code) return signInWithCode(code);
  const rejected = new Error(t("The server did not accept this token."));
  if (!/^[!-~]+$/.test(bearer)) throw rejected;
  await userName(bearer).catch((error: unknown) => {
    throw errorCode(error) === 401 ? rejected : error;
  });
  token.set(bearer);
}

/** Ends the session on the server if it can, and always forgets the token. */
export async function signOut(): Promise<void> {
  await send(SESSION, { method: "DELETE" }).catch(() => undefined);
  token.set("");
}

/** Where the user may list pods. */
export interface OwnNamespaces {
  all: boolean;
  /** Empty if `all` is set. */
  items: string[];
}

/** Also moves the selection into the user's namespaces, so that no page starts with a refusal. */
export function useOwnNamespaces(): UseQueryResult<OwnNamespaces> {
  return useQuery({
    queryKey: ["own namespaces"],
    queryFn: async () => {
      const own = await request<OwnNamespaces>("/corten/v1/namespaces");
      const [first] = own.items;
      if (first !== undefined && !own.items.includes(selectedNamespace.get())) selectedNamespace.set(first);
      return own;
    },
    staleTime: 60_000,
  });
}

/** An action on a resource, or on a non-resource path. */
export type Permission =
  | { verb: string; group?: string; resource?: string; subresource?: string; namespace?: string; name?: string }
  | { verb: string; path: string };

/** The query of whether the user has a permission. */
export function permissionQuery(permission: Permission): UseQueryOptions<boolean> {
  const spec = "path" in permission ? { nonResourceAttributes: permission } : { resourceAttributes: permission };
  const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectAccessReview", spec };
  return {
    queryKey: ["allowed", permission],
    queryFn: async () =>
      (await request<{ status: { allowed: boolean } }>(ACCESS_REVIEWS, { method: "POST", body })).status.allowed,
    staleTime: 60_000,
  };
}

/** Whether the user may do this; undefined until that is known. It only hides controls: the server decides. */
export function useAllowed(
  verb: string,
  resource: Resource | undefined,
  { namespace, name }: { namespace?: string; name?: string },
  subresource?: string,
): boolean | undefined {
  const permission = { verb, group: resource?.group, resource: resource?.plural, subresource, namespace, name };
  return useQuery({ ...permissionQuery(permission), enabled: resource !== undefined }).data;
}
