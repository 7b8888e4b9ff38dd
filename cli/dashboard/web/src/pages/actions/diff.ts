// A line diff with context, by the longest common subsequence.

export interface Line {
  /** "…" stands for unchanged lines that are left out. */
  sign: "+" | "-" | " " | "…";
  text: string;
}

const CONTEXT_LINES = 3;
/** Beyond this size of the table, the changed range is shown as replaced. */
const CELLS_MAX = 4_000_000;

function align(old: string[], now: string[]): Line[] {
  const width = now.length + 1;
  const common = new Uint16Array(old.length * width > CELLS_MAX ? 0 : (old.length + 1) * width);
  const at = (i: number, j: number) => common[i * width + j] ?? 0;
  for (let i = common.length ? old.length - 1 : -1; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) {
      common[i * width + j] = old[i] === now[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1));
    }
  }
  const lines: Line[] = [];
  for (let i = 0, j = 0; i < old.length || j < now.length;) {
    const removes = j === now.length || (i < old.length && at(i + 1, j) >= at(i, j + 1));
    const sign = old[i] === now[j] ? " " : removes ? "-" : "+";
    lines.push({ sign, text: sign === "+" ? now[j] : old[i] });
    if (sign !== "+") i++;
    if (sign !== "-") j++;
  }
  return lines;
}

export function diff(before: string, after: string): Line[] {
  const [old, now] = [before, after].map((text) => (text ? text.trimEnd().split("\n") : []));
  const shortest = Math.min(old.length, now.length);
  let [head, tail] = [0, 0];
  while (head < shortest && old[head] === now[head]) head++;
  while (head + tail < shortest && old.at(-1 - tail) === now.at(-1 - tail)) tail++;
  const same = (text: string): Line => ({ sign: " ", text });
  const lines = [
    ...old.slice(0, head).map(same),
    ...align(old.slice(head, old.length - tail), now.slice(head, now.length - tail)),
    ...old.slice(old.length - tail).map(same),
  ];
  const isShown = (index: number) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(({ sign }) => sign !== " ");
  return lines.flatMap((line, index): Line[] => {
    if (isShown(index)) return [line];
    return index === 0 || isShown(index - 1) ? [{ sign: "…", text: "" }] : [];
  });
}
