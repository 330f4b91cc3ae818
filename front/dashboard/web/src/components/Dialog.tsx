// Modal dialogs. The browser's own element traps and restores the focus.

import { useMutation } from "@tanstack/react-query";
import type { LucideIcon } from "lucide-react";
import { useLayoutEffect, useRef, useState, type ReactNode } from "react";
import { t } from "../i18n";
import { ErrorNotice } from "./States";

interface DialogProps {
  title: string;
  className?: string;
  /** Without it, the dialog cannot be dismissed. */
  onClose?: () => void;
  children: ReactNode;
}

export function Dialog({ title, className, onClose, children }: DialogProps): ReactNode {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={ref}
      className={className}
      aria-label={title}
      closedby={onClose ? "any" : "none"}
      onClose={onClose ?? (() => ref.current?.showModal())}
    >
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmProps {
  title: string;
  /** The label of the button that runs the action. */
  verb: string;
  isDestructive?: boolean;
  isDisabled?: boolean;
  className?: string;
  run: () => Promise<unknown>;
  /** Shown while an action runs that closing the dialog does not cancel. */
  pending?: string;
  /** Replaces `onClose` after the action has succeeded. */
  onSuccess?: () => void;
  onClose: () => void;
  children: ReactNode;
}

/** Asks before an action. If it fails, the dialog stays open with the error. */
export function Confirm({
  title,
  verb,
  isDestructive,
  isDisabled,
  className,
  run,
  pending,
  onClose,
  onSuccess = onClose,
  children,
}: ConfirmProps): ReactNode {
  const action = useMutation({ mutationFn: run, onSuccess });
  const notice = action.isPending && pending;
  return (
    <Dialog title={title} className={className} onClose={onClose}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          action.mutate();
        }}
      >
        {children}
        {notice && (
          <p className="pending muted" role="status">
            <span className="spinner" />
            {notice}
          </p>
        )}
        <ErrorNotice error={action.error} />
        <div className="buttons">
          <button type="button" onClick={onClose}>
            {notice ? t("Close") : t("Cancel")}
          </button>
          <button
            type="submit"
            className={isDestructive ? "danger" : "primary"}
            disabled={action.isPending || isDisabled}
          >
            {verb}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** The result of an action. */
export function Result({ onClose, children, ...props }: DialogProps): ReactNode {
  return (
    <Dialog {...props} onClose={onClose}>
      <form method="dialog">
        {children}
        <div className="buttons">
          <button type="button" onClick={onClose}>
            {t("Close")}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** A button that opens a dialog. */
export function DialogButton({
  label,
  icon: Icon,
  children,
}: {
  label: string;
  icon: LucideIcon;
  children: (close: () => void) => ReactNode;
}): ReactNode {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        <Icon aria-hidden />
        {label}
      </button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}
