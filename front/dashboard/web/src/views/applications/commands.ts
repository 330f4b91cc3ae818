// Runs commands of `corten app` on the server, with the user's permissions.

import { useAllowed } from "../../api/auth";
import { errorCode, readLines, send } from "../../api/client";
import { SECRETS } from "../../api/resources";
import { t } from "../../i18n";
import type { Application } from "./model";

export type Action =
  | { type: "rollback"; release: number }
  | { type: "listVariables" }
  | { type: "setVariable"; name: string; value: string; service?: string }
  | { type: "unsetVariable"; name: string; service?: string }
  | { type: "addHost" | "removeHost"; host: string };

interface Exit {
  type: "exit";
  code: number | null;
  stdout: string;
}

type CommandEvent = { type: "progress"; text: string } | Exit;

/** Whether the user can run commands. They need the stored release, which a project of `compose up` lacks. */
export function useCanChange({ namespace, releases }: Application): boolean | undefined {
  const isAllowed = useAllowed("update", SECRETS, { namespace });
  return releases.length > 0 && isAllowed;
}

/** Returns the command's standard output. If it fails, the reason is among the lines of `onProgress`. */
export async function runCommand(
  { namespace, name }: Application,
  action: Action,
  onProgress: (line: string) => void,
  noCheck = false,
): Promise<string> {
  const response = await send("/corten/v1/applications", {
    method: "POST",
    body: { namespace, project: name, action, noCheck },
  });
  let exit = undefined as Exit | undefined;
  await readLines(response, (value) => {
    const event = value as CommandEvent;
    if (event.type === "exit") exit = event;
    else onProgress(event.text);
  }).catch((error: unknown) => {
    if (errorCode(error) !== 0) throw error;
  });
  if (!exit) throw new Error(t("The connection was lost. The releases show whether the change was made."));
  if (exit.code !== 0) throw new Error(t("The command failed."));
  return exit.stdout;
}
