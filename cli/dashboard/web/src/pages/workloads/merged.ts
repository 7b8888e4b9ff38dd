// Requests and decodes a log that the server merges from several pods and runs. proto/logs defines the format.
import { query } from "../../api";

export interface Selection {
  namespace: string;
  pod?: string;
  labelSelector?: string;
  containers?: string;
}

export interface Selector {
  matchLabels?: Record<string, string>;
  matchExpressions?: { key: string; operator: string; values?: string[] }[];
}

export interface Decoder {
  /** The lines to show for a part of the response. */
  text(part: string): string;
  /** Whether a part has only keepalives. */
  isIdle(part: string): boolean;
  /** What the log lacks. */
  warnings(): string[];
}

type Event =
  | { type: "pod"; uid: string; name: string }
  | { type: "denied"; pod: string }
  | { type: "unavailable"; node: string; reason: string }
  | { type: "unsupported"; node: string }
  | { type: "caughtUp" };

export function labelSelector({ matchLabels = {}, matchExpressions = [] }: Selector = {}): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    return operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values.join(",")})`;
  });
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}

export const mergedPath = ({ namespace, ...selection }: Selection, follow: boolean, tailLines: number) =>
  `/skiff/logs/${encodeURIComponent(namespace)}${query({ ...selection, follow, tailLines })}`;

export function mergedDecoder({ timestamps, hasPrefix }: { timestamps: boolean; hasPrefix: boolean }): Decoder {
  const names = new Map<string, string>();
  const denied: string[] = [];
  const nodes = new Map<string, string>();
  let partial = "";

  const onEvent = (event: Event) => {
    if (event.type === "pod") names.set(event.uid, event.name);
    if (event.type === "denied") denied.push(event.pod);
    if (event.type === "unavailable")
      nodes.set(event.node, `Lines from ${event.node} may be missing: ${event.reason}.`);
    if (event.type === "unsupported")
      nodes.set(event.node, `${event.node} runs an earlier release, so its lines are only on the pages of its pods.`);
  };
  const onRecord = (record: string) => {
    if (record.startsWith("{")) onEvent(JSON.parse(record) as Event);
    if (!/^\d/.test(record)) return "";

    const [time, uid, container] = record.split(" ", 3);
    const text = record.slice(time.length + uid.length + container.length + 3);
    return `${hasPrefix ? `${names.get(uid)}/${container} | ` : ""}${timestamps ? `${time} ` : ""}${text}\n`;
  };

  return {
    text(part) {
      const records = (partial + part).split("\n");
      partial = records.pop() ?? "";
      return records.map(onRecord).join("");
    },
    isIdle: (part) => !partial && /^\n*$/.test(part),
    warnings: () => [
      ...nodes.values(),
      ...(denied.length ? [`You may not read the logs of ${denied.join(", ")}.`] : []),
    ],
  };
}
