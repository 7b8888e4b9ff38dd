// Formats numbers, times and untrusted text for display.

const short = (value: number) => String(Number(value.toFixed(value < 10 ? 1 : 0)));

export function bytes(count: number): string {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log2(count || 1) / 10)));
  return `${short(count / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export const cores = (count: number) => (count && count < 1 ? `${short(count * 1000)}m` : short(count));

export function duration(ms: number): string {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${Number((ms / 1000).toFixed(3))} s`;
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 60) return `${minutes} min ${Math.floor(ms / 1000) % 60} s`;
  return `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

/** The time since a timestamp in its largest unit, such as "5m". */
export function age(timestamp?: string, nowMs = Date.now()): string {
  if (!timestamp) return "";
  const seconds = Math.max(0, (nowMs - Date.parse(timestamp)) / 1000);
  const units: [number, string][] = [[86_400, "d"], [3600, "h"], [60, "m"]];
  const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.floor(seconds / size)}${unit}`;
}

export const count = (number: number, noun: string) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** Makes control characters, terminal escapes and bidirectional overrides visible. Tabs and newlines stay. */
export function plain(text: string): string {
  return text.replace(/\r\n/g, "\n").replace(/(?![\t\n])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, (character) => {
    const code = character.charCodeAt(0);
    return code < 32 ? String.fromCharCode(0x2400 + code) : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}
