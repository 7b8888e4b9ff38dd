// Routes in the address's fragment, such as #/workloads/Pod/default/web-0.
import { Cell, useCell } from "./cell";

function parse(): string[] {
  try {
    return location.hash.split("/").slice(1).map(decodeURIComponent);
  } catch {
    return [];
  }
}

const route = new Cell(parse());
addEventListener("hashchange", () => route.set(parse()));

export const useRoute = () => useCell(route);
export const href = (...segments: string[]) => `#/${segments.map(encodeURIComponent).join("/")}`;

export function navigate(...segments: string[]) {
  location.hash = href(...segments);
}
