// The button that opens an action's dialog, and is unavailable when RBAC forbids the action.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { can } from "../../api";
import { useConnection } from "../../session";
import { Icon, toast } from "../../ui";
import "./actions.css";

/** The arguments of `can`: verb, group, resource, namespace and subresource. */
export type Right = Parameters<typeof can>;

/** Names the first right that the user lacks. It is "" if there is none, and undefined until that is known. */
export function useDenial(rights: Right[]): string | undefined {
  const [denial, setDenial] = useState<string>();
  const [key, isLive] = [JSON.stringify(rights), useConnection().state === "live"];
  useEffect(() => {
    if (!isLive) return;
    let isActive = true;
    const all = JSON.parse(key) as Right[];
    // If the review fails, the API still decides on the action itself.
    void Promise.all(all.map((right) => can(...right).catch(() => true))).then((allowed) => {
      const [verb, , resource, namespace, subresource] = all[allowed.indexOf(false)] ?? [];
      const what = `${resource}${subresource ? `/${subresource}` : ""}${namespace ? ` in ${namespace}` : ""}`;
      if (isActive) setDenial(verb ? `you may not ${verb} ${what}` : "");
    });
    return () => void (isActive = false);
  }, [key, isLive]);
  return denial;
}

interface Props {
  label: string;
  rights: Right[];
  /** Why the action cannot run now, apart from RBAC. */
  obstacle?: string | false;
  /** Renders the dialog. */
  children: (close: () => void) => ComponentChildren;
}

/** An unavailable button stays focusable and reports the reason when pressed, since a phone has no tooltips. */
export function Action({ label, rights, obstacle, children }: Props) {
  const [isOpen, setOpen] = useState(false);
  const denial = useDenial(rights);
  const isLive = useConnection().state === "live";
  const reason = denial || (isLive ? obstacle : "the cluster is unreachable");
  const title = reason ? `${label} is unavailable: ${reason}.` : undefined;
  return (
    <>
      <button aria-disabled={title !== undefined} title={title} onClick={() => (title ? toast(title) : setOpen(true))}>
        {denial && <Icon name="lock" />}
        {label}
      </button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}
