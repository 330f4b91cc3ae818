// The names of an application's variables, and changes to them. Values are never read.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Pencil, Plus, Trash2 } from "lucide-react";
import { useState, type ReactNode } from "react";
import { toError } from "../../api/client";
import { DataTable, type Column } from "../../components/DataTable";
import { Card } from "../../components/Layout";
import { Empty, Loaded } from "../../components/States";
import { t } from "../../i18n";
import { printable } from "../../lib/format";
import { CommandDialog } from "./CommandDialog";
import { runCommand, useCanChange } from "./commands";
import type { Application } from "./model";

/** An entry of `corten app env list`, or a variable of a workload. */
interface Variable {
  name: string;
  /** Null if it is not that of one service. */
  service: string | null;
  /** Only a stored variable has one, and only that can be changed here. */
  source?: "set" | "deployment";
  /** The file from which a deployment has read it. */
  file?: string | null;
}

async function listVariables(application: Application): Promise<Variable[]> {
  const lines: string[] = [];
  const output = await runCommand(application, { type: "listVariables" }, (line) => lines.push(line)).catch(
    (error: unknown) => Promise.reject(lines.length > 0 ? new Error(lines.join("\n")) : toError(error)),
  );
  return JSON.parse(output) as Variable[];
}

/** Adds the other variables of the workloads, which are all that a user without the stored release sees. */
function withWorkloads(stored: Variable[], { services }: Application): Variable[] {
  const isStored = ({ name, service }: Variable): boolean =>
    stored.some((other) => other.name === name && (other.service ?? service) === service);
  const used = services.flatMap(({ name: service, variables }) => variables.map((name) => ({ name, service })));
  return [...stored, ...used.filter((variable) => !isStored(variable))];
}

function describeSource({ source, file }: Variable): string {
  if (source === undefined) return t("Compose file");
  return source === "set" ? t("Set for the application") : (file ?? t("From the deployment"));
}

export function Variables({ application }: { application: Application }): ReactNode {
  const [dialog, setDialog] = useState<{ type: "set" | "unset"; name: string; service?: string }>();
  const canChange = useCanChange(application);
  const stored = useQuery({
    queryKey: ["variables", application.namespace, application.name, application.releases.at(-1)],
    queryFn: () => listVariables(application),
    enabled: canChange === true,
    // They change only with a release, and each request starts a process.
    staleTime: Infinity,
    placeholderData: keepPreviousData,
  });
  const actions = ({ name, service, source }: Variable): ReactNode =>
    source && (
      <div className="row">
        <button type="button" onClick={() => setDialog({ type: "set", name, service: service ?? undefined })}>
          <Pencil aria-hidden />
          {t("Edit")}
        </button>
        <button type="button" onClick={() => setDialog({ type: "unset", name, service: service ?? undefined })}>
          <Trash2 aria-hidden />
          {t("Remove")}
        </button>
      </div>
    );
  const columns: Column<Variable>[] = [
    { title: t("Name"), width: 280, phoneWidth: 160, value: ({ name }) => name },
    { title: t("Compose service"), width: 180, value: ({ service }) => service ?? "" },
  ];
  if (canChange) {
    columns.push(
      { title: t("Source"), width: 180, value: describeSource },
      { title: t("Actions"), width: 210, phoneWidth: 200, value: ({ source = "" }) => source, render: actions },
    );
  }
  const add = canChange && (
    <button type="button" onClick={() => setDialog({ type: "set", name: "" })}>
      <Plus aria-hidden />
      {t("Set a variable")}
    </button>
  );
  const known = canChange === false ? [] : stored.data;
  const common = { application, onClose: () => setDialog(undefined) };
  return (
    <Card title={t("Variables")} actions={add}>
      <Loaded data={known && withWorkloads(known, application)} error={stored.error}>
        {(rows) =>
          rows.length > 0 ? (
            <DataTable
              label={t("Variables")}
              rows={rows}
              columns={columns}
              rowKey={(variable) => JSON.stringify(variable)}
            />
          ) : (
            <Empty title={t("No variables")} />
          )
        }
      </Loaded>
      {dialog?.type === "set" && <SetDialog {...common} initialName={dialog.name} service={dialog.service} />}
      {dialog?.type === "unset" && (
        <CommandDialog
          {...common}
          title={t("Remove {name}", { name: printable(dialog.name) })}
          verb={t("Remove")}
          isDestructive
          action={{ type: "unsetVariable", name: dialog.name, service: dialog.service }}
        >
          <p>{t("This makes a new release, which replaces the pods that use the variable.")}</p>
        </CommandDialog>
      )}
    </Card>
  );
}

interface SetProps {
  application: Application;
  initialName: string;
  service?: string;
  onClose: () => void;
}

function SetDialog({ initialName, service, ...props }: SetProps): ReactNode {
  const [name, setName] = useState(initialName);
  const [value, setValue] = useState("");
  return (
    <CommandDialog
      {...props}
      title={t("Set a variable")}
      verb={t("Save")}
      action={{ type: "setVariable", name: name.trim(), value, service }}
    >
      <label className="field">
        {t("Name")}
        <input
          required
          disabled={initialName !== ""}
          autoCapitalize="off"
          spellCheck={false}
          value={name}
          onChange={(event) => setName(event.target.value)}
        />
      </label>
      <label className="field">
        {t("New value")}
        <textarea
          rows={3}
          autoCapitalize="off"
          autoComplete="off"
          spellCheck={false}
          value={value}
          onChange={(event) => setValue(event.target.value)}
        />
      </label>
      <p>{t("This makes a new release, which replaces the pods that use the variable.")}</p>
    </CommandDialog>
  );
}
