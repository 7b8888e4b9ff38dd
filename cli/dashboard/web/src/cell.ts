// A value outside the component tree that components can subscribe to.
import { useLayoutEffect, useReducer } from "preact/hooks";

export class Cell<T> {
  readonly listeners = new Set<() => void>();

  constructor(public value: T) {}

  set(value: T) {
    if (value === this.value) return;
    this.value = value;
    this.listeners.forEach((listener) => listener());
  }
}

/** Returns the cell's value, and renders the component again when that changes. */
export function useCell<T>(cell: Cell<T>): T {
  const [, render] = useReducer<number, void>((count) => count + 1, 0);
  useLayoutEffect(() => {
    const listener = () => render();
    cell.listeners.add(listener);
    return () => void cell.listeners.delete(listener);
  }, [cell]);
  return cell.value;
}
