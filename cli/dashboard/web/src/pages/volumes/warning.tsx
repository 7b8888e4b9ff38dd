// A notice about something that needs attention.
import type { ComponentChildren } from "preact";
import { Icon } from "../../ui";

export function Warning({ children }: { children: ComponentChildren }) {
  return (
    <p class="notice warn">
      <Icon name="warn" />
      <span>{children}</span>
    </p>
  );
}
