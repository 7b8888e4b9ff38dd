// The incidents of /skiff/timeline, their wording, and the time axis that shows one.
import { duration, plain } from "../../format";
import type { Tone } from "../../kube";

export const STEPS = {
  detection: "Detection",
  election: "Election",
  takeover: "Takeover",
  withdrawal: "Endpoint withdrawal",
  fence: "Fencing",
  creation: "Pod creation",
  scheduling: "Scheduling",
  attach: "Volume attach",
  start: "Container start",
  readiness: "Readiness",
  endpoint: "Endpoint added",
  restoration: "Endpoint restored",
};
export type Step = keyof typeof STEPS;

export interface Phase {
  step: Step;
  fromMs: number;
  toMs: number;
  longestMs: number;
  count: number;
}

export interface Workload {
  uid: string;
  kind: string;
  namespace: string;
  name: string;
  replicas: number;
  phases: Phase[];
  /** Why its new pods do not work. */
  failure?: string;
  storagePhases?: Phase[];
  pods: { name: string; node: string; phases: Phase[] }[];
}

export interface Rates {
  fromMs: number;
  stepMs: number;
  requests: number[];
  errors: number[];
}

export interface Incident {
  id: string;
  type: "failover" | "rollout" | "leader";
  kind: string;
  namespace?: string;
  name: string;
  startMs: number;
  detectedMs: number;
  endMs?: number;
  outcome?: "returned" | "complete" | "superseded" | "deleted";
  recoveredMs?: number;
  formerLeader?: string;
  cause?: string;
  term?: number;
  otherNodes: number;
  interrupted: boolean;
  phases: Phase[];
  workloads: Workload[];
  traffic?: Rates;
}

export interface Report {
  nowMs: number;
  hasTrafficAccess: boolean;
  incidents: Incident[];
}

export const phaseOf = (workload: Workload | undefined, step: Step) => workload?.phases.find((p) => p.step === step);

/** A workload's phases with those of its replicated volumes, in the order of STEPS. */
export function allPhases(workload: Workload | undefined): Phase[] {
  const rank = ({ step }: Phase): number => Object.keys(STEPS).indexOf(step);
  return [...(workload?.phases ?? []), ...(workload?.storagePhases ?? [])].sort((a, b) => rank(a) - rank(b));
}

export const completed = (workload: Workload, step: Step) => phaseOf(workload, step)?.count ?? 0;
export const replaced = (workload: Workload) =>
  Math.max(completed(workload, "readiness"), completed(workload, "endpoint"));

export function title({ type, name }: Incident): string {
  return { failover: `Failover of ${name}`, rollout: `Rollout of ${name}`, leader: `${name} became leader` }[type];
}

export function subject({ type, kind, namespace, formerLeader, term }: Incident): string {
  if (type === "leader") return `Term ${term ?? 0}${formerLeader ? `, after ${formerLeader}` : ""}`;
  return plain(namespace ? `${kind} in ${namespace}` : kind);
}

export function status({ type, outcome, workloads }: Incident): { label: string; tone: Tone } {
  if (type === "rollout" && workloads.some((workload) => workload.failure))
    return { label: outcome ? "Failed" : "Failing", tone: "bad" };
  if (!outcome)
    return type === "failover" ? { label: "Node lost", tone: "bad" } : { label: "In progress", tone: "info" };
  const labels = { returned: "Node returned", complete: "Complete", superseded: "Superseded", deleted: "Deleted" };
  return { label: labels[outcome], tone: outcome === "returned" || outcome === "complete" ? "ok" : "muted" };
}

/** The time until service was back, or until the end. */
export function took({ type, startMs, endMs, recoveredMs }: Incident): string {
  const toMs = type === "failover" ? recoveredMs : endMs;
  return toMs === undefined ? "" : duration(toMs - startMs);
}

/** The step that a new pod is in, while the incident lasts. */
export function pendingPhase(incident: Incident, workload: Workload | undefined, nowMs: number): Phase | undefined {
  if (!workload || incident.endMs !== undefined || incident.interrupted) return;
  const steps: Step[] = ["creation", "scheduling", "start", "readiness"];
  const index = steps.findIndex((step) => completed(workload, step) < completed(workload, "creation"));
  const fromMs = phaseOf(workload, steps[index - 1])?.toMs;
  if (fromMs === undefined) return;
  const count = completed(workload, steps[index - 1]) - completed(workload, steps[index]);
  return { step: steps[index], fromMs, toMs: nowMs, longestMs: nowMs - fromMs, count };
}

export interface Axis {
  /** Unix milliseconds: the ends, and the time that is labelled 0. */
  fromMs: number;
  toMs: number;
  zeroMs: number;
  ticks: number[];
}

/** An axis from the incident's start to the last of `times`. `isWhole` adds its end and all its Ingress rates. */
export function axisOf({ startMs, endMs, traffic }: Incident, times: number[], isWhole: boolean): Axis {
  const span = Math.max(10, ...[...times, isWhole ? (endMs ?? 0) : 0].map((ms) => ms - startMs));
  const margin = traffic ? Math.max(span / 8, 2 * traffic.stepMs) : span / 25;
  let [fromMs, toMs] = [startMs - margin, startMs + span + margin];
  if (isWhole && traffic) {
    fromMs = Math.min(fromMs, traffic.fromMs);
    toMs = Math.max(toMs, traffic.fromMs + traffic.stepMs * traffic.requests.length);
  }
  const seconds = [10, 15, 30, 60, 120, 300, 600, 1800, 3600].map((count) => count * 1000);
  const steps = [1, 10, 100, 1000].flatMap((power) => [power, 2 * power, 5 * power]).concat(seconds);
  const least = (toMs - fromMs) / 8;
  const step = steps.find((ms) => ms >= least) ?? Math.ceil(least / 3_600_000) * 3_600_000;
  const ticks = [];
  for (let n = Math.ceil((fromMs - startMs) / step); startMs + n * step <= toMs; n++) ticks.push(startMs + n * step);
  return { fromMs, toMs, zeroMs: startMs, ticks };
}

export function offset(ms: number): string {
  const text = duration(Math.abs(ms)).replace(/ 0 (s|min)$/, "");
  return Math.round(ms) ? `${ms < 0 ? "−" : "+"}${text}` : "0";
}

export const total = (rates: Rates, series: number[]) =>
  Math.round((series.reduce((a, b) => a + b, 0) * rates.stepMs) / 1000);
