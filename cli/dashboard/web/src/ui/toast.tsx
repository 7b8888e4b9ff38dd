// Short messages that report a finished action.
import { Cell, useCell } from "../cell";
import { plain } from "../format";

const messages = new Cell<{ text: string }[]>([]);

export function toast(text: string) {
  const message = { text };
  messages.set([...messages.value, message]);
  setTimeout(() => messages.set(messages.value.filter((other) => other !== message)), 6000);
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {useCell(messages).map(({ text }) => (
        <p>{plain(text)}</p>
      ))}
    </div>
  );
}
