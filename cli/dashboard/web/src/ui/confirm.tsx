// The modal dialog that confirms an action, runs it, and shows its error.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api";
import { plain } from "../format";
import { Icon } from "./icon";
import { toast } from "./toast";

interface Props {
  title: string;
  /** The label of the confirming button. */
  action: string;
  danger?: boolean;
  disabled?: boolean;
  /** The dialog closes when this resolves, and shows the error when it rejects, as a toast if it was closed. */
  onConfirm: () => Promise<unknown>;
  onClose: () => void;
  children?: ComponentChildren;
}

export function Confirm({ title, action, danger, disabled, onConfirm, onClose, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const heading = useId();
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState("");
  useLayoutEffect(() => dialog.current?.showModal(), []);

  async function submit(event: Event) {
    event.preventDefault();
    setBusy(true);
    setError("");
    try {
      await onConfirm();
      dialog.current?.close();
    } catch (thrown) {
      const { message } = ApiError.from(thrown);
      if (dialog.current?.open) setError(message);
      else toast(`${action} failed: ${message}`);
    }
    setBusy(false);
  }

  return (
    <dialog ref={dialog} aria-labelledby={heading} onClose={onClose}>
      <form class="stack" onSubmit={submit}>
        <h2 id={heading}>{title}</h2>
        {children}
        {error && (
          <p class="notice bad" role="alert">
            <Icon name="warn" />
            {plain(error)}
          </p>
        )}
        <div class="row end">
          <button type="button" onClick={() => dialog.current?.close()}>
            {isBusy ? "Close" : "Cancel"}
          </button>
          <button class={danger ? "danger" : "primary"} disabled={disabled || isBusy}>
            {isBusy && <span class="spinner" />}
            {action}
          </button>
        </div>
      </form>
    </dialog>
  );
}
