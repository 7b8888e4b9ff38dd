// Headers, cards, search fields, badges, meters and tables.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import type { Tone } from "../kube";
import { Icon } from "./icon";

interface Parent {
  children?: ComponentChildren;
}

/** The page's only h1, with its controls as children. */
export function PageHeader({ title, children }: Parent & { title: string }) {
  useEffect(() => void (document.title = `${title} · Skiff`), [title]);
  return (
    <div class="page-header">
      <h1>{title}</h1>
      <div class="row">{children}</div>
    </div>
  );
}

export function Card({ title, actions, children }: Parent & { title: string; actions?: ComponentChildren }) {
  return (
    <section class="card">
      <div class="card-header">
        <h2>{title}</h2>
        {actions && <div class="row">{actions}</div>}
      </div>
      {children}
    </section>
  );
}

/** The page's search field, which the key / focuses. */
export function Search({ label, value, onInput }: { label: string; value: string; onInput: (text: string) => void }) {
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      value={value}
      onInput={(event) => onInput(event.currentTarget.value)}
    />
  );
}

export function Badge({ tone, children }: Parent & { tone: Tone }) {
  return (
    <span class={`badge ${tone}`}>
      <Icon name={tone} />
      {children}
    </span>
  );
}

export function Meter({ label, value, max, text }: { label: string; value: number; max: number; text: string }) {
  const percent = Math.round(Math.min(1, value / max || 0) * 100);
  return (
    <div class="meter">
      <span>{label}</span>
      <span>{text}</span>
      <div role="meter" aria-label={label} aria-valuenow={percent} aria-valuetext={text}>
        <div style={{ width: `${percent}%` }} />
      </div>
    </div>
  );
}

/** A table that scrolls sideways on a narrow screen. Its children are rows. */
export function Table({ label, columns, children }: Parent & { label: string; columns: string[] }) {
  return (
    <div class="table" role="group" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map((column) => (
              <th scope="col">{column}</th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}
