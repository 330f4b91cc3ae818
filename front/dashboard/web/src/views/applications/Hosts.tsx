// The host names of an application, and changes to them.

import { Globe, Plus, Trash2 } from "lucide-react";
import { useState, type ReactNode } from "react";
import { DataTable, type Column } from "../../components/DataTable";
import { DialogButton } from "../../components/Dialog";
import { Card } from "../../components/Layout";
import { Empty } from "../../components/States";
import { ExternalLink, ObjectLink } from "../../components/Values";
import { t } from "../../i18n";
import { printable } from "../../lib/format";
import { covers } from "../detail/links";
import { DaysLeft, trafficPath } from "../detail/Route";
import { useUsage } from "../Metrics";
import { CommandDialog } from "./CommandDialog";
import { useCanChange } from "./commands";
import { addresses, type Address, type Application } from "./model";

/** The host name and path, as `corten app host` takes them. */
function operand({ text }: Address): string {
  return text.replace(/^https?:\/\//, "").replace(/\/$/, "");
}

export function Hosts({ application }: { application: Application }): ReactNode {
  const [removed, setRemoved] = useState<string>();
  const canChange = useCanChange(application);
  const rows = addresses(application);
  const columns: Column<Address>[] = [
    {
      title: t("URL"),
      width: 300,
      phoneWidth: 240,
      value: ({ text }) => text,
      render: (row) => <ExternalLink {...row} />,
    },
    {
      title: t("Leads to"),
      width: 280,
      value: ({ redirect, backends }) => redirect ?? backends[0]?.name ?? "",
      render: ({ redirect, backends }) =>
        redirect === undefined
          ? backends.map((backend) => <ObjectLink key={backend.name} to={backend} />)
          : printable(t("Redirect to {url}", { url: redirect })),
    },
    {
      title: t("Certificate"),
      width: 150,
      value: ({ text }) => text,
      render: (row) => row.text.startsWith("https:") && <CertificateState address={row} />,
    },
  ];
  if (canChange) {
    columns.push({
      title: t("Actions"),
      width: 120,
      phoneWidth: 120,
      value: ({ text }) => text,
      render: (row) => (
        <button type="button" onClick={() => setRemoved(operand(row))}>
          <Trash2 aria-hidden />
          {t("Remove")}
        </button>
      ),
    });
  }
  const add = canChange && (
    <DialogButton label={t("Add a host")} icon={Plus}>
      {(close) => <AddDialog application={application} onClose={close} />}
    </DialogButton>
  );
  return (
    <Card title={t("Hosts")} actions={add}>
      {rows.length > 0 ? (
        <DataTable
          label={t("Hosts")}
          rows={rows}
          columns={columns}
          rowKey={({ text, ingress }) => `${ingress.metadata.uid} ${text}`}
        />
      ) : (
        <Empty icon={Globe} title={t("This application has no host name")} />
      )}
      {removed !== undefined && (
        <CommandDialog
          application={application}
          title={t("Remove {name}", { name: printable(removed) })}
          verb={t("Remove")}
          isDestructive
          action={{ type: "removeHost", host: removed }}
          onClose={() => setRemoved(undefined)}
        >
          <p>{t("The application stops responding at this address.")}</p>
        </CommandDialog>
      )}
    </Card>
  );
}

function CertificateState({ address }: { address: Address }): ReactNode {
  const certificates = useUsage(trafficPath(address.ingress)).data?.certificates;
  const [host = ""] = operand(address).split("/");
  const served = certificates?.find(({ hosts }) => hosts.some((name) => covers(name, host)));
  return served ? <DaysLeft notAfter={served.notAfter} /> : certificates && t("None yet");
}

function AddDialog(props: { application: Application; onClose: () => void }): ReactNode {
  const [host, setHost] = useState("");
  return (
    <CommandDialog {...props} title={t("Add a host")} verb={t("Add")} action={{ type: "addHost", host: host.trim() }}>
      <label className="field">
        {t("Host name")}
        <input
          required
          placeholder="www.example.com"
          autoCapitalize="off"
          spellCheck={false}
          value={host}
          onChange={(event) => setHost(event.target.value)}
        />
      </label>
      <p>
        {t("Its DNS record must already lead to the cluster. It gets a certificate, unless you begin it with http://.")}
      </p>
    </CommandDialog>
  );
}
