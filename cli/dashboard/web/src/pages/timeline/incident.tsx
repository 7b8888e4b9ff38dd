// One incident: its key figures, a choice of workload and time range, and the chart.
import { useState } from "preact/hooks";
import { count, duration, plain } from "../../format";
import { useNow } from "../../store";
import { Badge, Icon } from "../../ui";
import { Chart } from "./chart";
import {
  type Incident,
  type Workload,
  axisOf,
  completed,
  pendingPhase,
  phaseOf,
  replaced,
  status,
  subject,
  title,
  total,
} from "./model";

/** A step that takes longer no longer widens the axis while it lasts. */
const PENDING_MAX_MS = 60_000;
/** How often the times of an incident that lasts advance. */
const CLOCK_MS = 200;

const isUnreplaced = (workload: Workload) =>
  workload.failure !== undefined || replaced(workload) < completed(workload, "creation");

/** In a failover, withdrawal and replacement are those of `workload`. */
function figures(incident: Incident, workload: Workload | undefined, nowMs: number): [string, string][] {
  const { type, startMs, detectedMs, endMs, traffic } = incident;
  const after = (ms?: number) => (ms === undefined ? "–" : duration(ms - startMs));
  const lasted =
    endMs === undefined ? duration(Math.max(0, Math.floor((nowMs - startMs) / 1000) * 1000)) : after(endMs);
  const failed: [string, string][] = traffic
    ? [["Failed requests", `${total(traffic, traffic.errors)} of ${total(traffic, traffic.requests)}`]]
    : [];
  if (type === "leader") return [["Controllers running after", lasted], ["Term", String(incident.term)], ...failed];
  if (type === "rollout" && workload) {
    const ready = `${replaced(workload)} of ${workload.replicas}`;
    return [[endMs === undefined ? "Running for" : "Took", lasted], ["New pods ready", ready], ...failed];
  }
  const isReplaced = workload && !isUnreplaced(workload);
  const serving = phaseOf(workload, "endpoint") ?? phaseOf(workload, "readiness");
  return [
    ["Detected after", after(incident.phases.length ? detectedMs : undefined)],
    ["Withdrawn after", after(phaseOf(workload, "withdrawal")?.toMs)],
    ["Replaced after", after(isReplaced ? serving?.toMs : undefined)],
    [endMs === undefined ? "Node lost for" : "Node was lost for", lasted],
    ...failed,
  ];
}

/** Workloads whose replacements failed come first, and then those that lost endpoints and got replacements. */
function ranked(workloads: Workload[]): Workload[] {
  const rank = (one: Workload) =>
    Number(isUnreplaced(one)) * 1_000_000 +
    Math.sign(completed(one, "creation")) * 1000 + completed(one, "withdrawal") + one.replicas;
  return [...workloads].sort((a, b) => rank(b) - rank(a));
}

function notes(incident: Incident, workload: Workload | undefined, hasTrafficAccess: boolean): string[] {
  const isFailover = incident.type === "failover";
  const isLasting = incident.endMs === undefined;
  return [
    isFailover && incident.phases.length > 0 && "Times count from the node's last heartbeat.",
    workload?.failure !== undefined && `The new pods failed: ${plain(workload.failure)}.`,
    isFailover && !workload && "No pod ran on the node.",
    isFailover &&
      workload &&
      !completed(workload, "creation") &&
      `No pod of ${plain(workload.name)} ${isLasting ? "has been replaced so far" : "was replaced"}.`,
    workload?.phases.some((phase) => phase.count > 1) && "A duration is that of the slowest pod.",
    incident.traffic && "A failed request got a 5xx response, or its client stopped waiting.",
    !incident.traffic && hasTrafficAccess && "No Ingress requests were counted at this time.",
    !hasTrafficAccess && "Ingress rates require permission to list Ingresses in all namespaces.",
  ].filter((note) => typeof note === "string");
}

function Warning({ children }: { children: string }) {
  return (
    <p class="notice warn">
      <Icon name="warn" />
      {children}
    </p>
  );
}

export function IncidentView(props: { incident: Incident; aheadMs: number; hasTrafficAccess: boolean }) {
  const { incident, aheadMs, hasTrafficAccess } = props;
  const nowMs = useNow(incident.endMs === undefined ? CLOCK_MS : 0) + aheadMs;
  const [uid, setUid] = useState<string>();
  const [isWhole, setWhole] = useState(false);
  const workloads = ranked(incident.workloads);
  const workload = workloads.find((one) => one.uid === uid) ?? workloads.at(0);
  const pending = pendingPhase(incident, workload, nowMs);
  const phases = [...incident.phases, ...(workload?.phases ?? [])].filter(
    ({ step }) => isWhole || step !== "restoration",
  );
  const times = phases.map(({ toMs }) => toMs).concat(pending ? Math.min(nowMs, pending.fromMs + PENDING_MAX_MS) : []);
  const { label, tone } = status(incident);
  const started = new Date(incident.startMs);
  const time = started.toLocaleTimeString([], {
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
    fractionalSecondDigits: 3,
  });
  return (
    <section class="card tl-incident" aria-label="Incident">
      <div class="card-header">
        <div>
          <h2>{title(incident)}</h2>
          <p class="muted">
            {subject(incident)} · {started.toLocaleDateString([], { dateStyle: "medium" })}, {time}
          </p>
        </div>
        <Badge tone={tone}>{label}</Badge>
      </div>
      <dl class="tl-figures">
        {figures(incident, workload, nowMs).map(([name, value]) => (
          <div>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      {incident.cause && <Warning>{plain(`Started by Skiff: ${incident.cause}`)}</Warning>}
      {incident.interrupted && (
        <Warning>
          Recording was interrupted, as by a leader change. Steps may be missing, and the end may be late.
        </Warning>
      )}
      {incident.otherNodes > 0 && (
        <Warning>{`Not listed: ${count(incident.otherNodes, "more node")} lost within a minute.`}</Warning>
      )}
      <div class="row tl-controls">
        {incident.type === "failover" && workload && (
          <select aria-label="Workload" value={workload.uid} onChange={(event) => setUid(event.currentTarget.value)}>
            {workloads.map((one) => (
              <option key={one.uid} value={one.uid}>
                {plain(`${one.kind} ${one.namespace}/${one.name}`)}: {replaced(one)} of {count(one.replicas, "pod")}{" "}
                replaced
              </option>
            ))}
          </select>
        )}
        <div class="tl-range" role="group" aria-label="Time range">
          <button aria-pressed={!isWhole} onClick={() => setWhole(false)}>
            Phases
          </button>
          <button aria-pressed={isWhole} onClick={() => setWhole(true)}>
            Whole incident
          </button>
        </div>
      </div>
      <Chart incident={incident} workload={workload} pending={pending} axis={axisOf(incident, times, isWhole)} />
      <p class="muted tl-notes">{notes(incident, workload, hasTrafficAccess).join(" ")}</p>
    </section>
  );
}
