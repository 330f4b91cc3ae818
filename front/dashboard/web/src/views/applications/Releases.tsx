// The releases of an application, and the rollback to one.

import { Undo2 } from "lucide-react";
import { useState, type ReactNode } from "react";
import { DataTable, type Column } from "../../components/DataTable";
import { Card } from "../../components/Layout";
import { Empty } from "../../components/States";
import { Badge, formatDate } from "../../components/Values";
import { t } from "../../i18n";
import { printable } from "../../lib/format";
import { CommandDialog } from "./CommandDialog";
import { useCanChange } from "./commands";
import type { Application, Release } from "./model";

export function Releases({ application }: { application: Application }): ReactNode {
  const { releases } = application;
  const [target, setTarget] = useState<Release>();
  const canChange = useCanChange(application);
  const status = (release: Release): ReactNode => {
    if (release === releases.at(-1)) return <Badge text={t("Current")} tone="ok" />;
    return (
      canChange &&
      release.restorable && (
        <button type="button" onClick={() => setTarget(release)}>
          <Undo2 aria-hidden />
          {t("Roll back")}
        </button>
      )
    );
  };
  const columns: Column<Release>[] = [
    { title: t("Release"), width: 90, phoneWidth: 85, value: ({ number }) => number },
    { title: t("Change"), width: 280, phoneWidth: 155, value: ({ change }) => change },
    { title: t("Author"), width: 180, value: ({ author }) => author },
    { title: t("Released"), width: 200, value: ({ time }) => time, render: ({ time }) => printable(formatDate(time)) },
    { title: t("Status"), width: 130, phoneWidth: 120, value: ({ number }) => number, render: status },
  ];
  return (
    <Card title={t("Releases")}>
      {releases.length > 0 ? (
        <DataTable
          label={t("Releases")}
          rows={releases}
          columns={columns}
          rowKey={({ number }) => String(number)}
          order={{ column: 0, isDescending: true }}
        />
      ) : (
        <Empty title={t("No releases are recorded")}>{t("The next corten deploy records the first one.")}</Empty>
      )}
      {target && <RollbackDialog application={application} release={target} onClose={() => setTarget(undefined)} />}
    </Card>
  );
}

interface RollbackProps {
  application: Application;
  release: Release;
  onClose: () => void;
}

export function RollbackDialog({ release: { number, change, author, time }, ...props }: RollbackProps): ReactNode {
  return (
    <CommandDialog
      {...props}
      title={t("Roll back to release {number}", { number })}
      verb={t("Roll back")}
      action={{ type: "rollback", release: number }}
    >
      <p>{printable(t("{author} made it on {time}: {change}", { author, time: formatDate(time), change }))}</p>
      <p>{t("Its variables and host names return too. The releases after it can then no longer be restored.")}</p>
      <p>{t("The data in volumes and databases stays as it is.")}</p>
    </CommandDialog>
  );
}
