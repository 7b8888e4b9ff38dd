// A workload's page: its rollout and what that waits for, its usage, pods and events, and its logs.
import { plain } from "../../format";
import type { Pod } from "../../kube";
import { useWatch } from "../../store";
import { Card, Empty, Load, Meter } from "../../ui";
import { MergedLogs } from "./logs";
import { labelSelector } from "./merged";
import { controllerOf, imagesOf, link, reasons, RESOURCES, rollout, type Kind, type Workload } from "./model";
import { Details, Events, Origin, PodTable, Reasons } from "./parts";
import { UsagePlots, useUsage } from "./usage";

/** How many pods that are not ready are explained. */
const EXPLAINED_MAX = 3;

export function WorkloadPage({ kind, workload, tab }: { kind: Kind; workload: Workload; tab: string }) {
  const selector = labelSelector(workload.spec.selector);
  const showsLogs = tab === "logs" && selector !== "";
  return (
    <>
      <Origin kind={kind} object={workload} state={rollout(kind, workload)} />
      {selector && (
        <nav class="tabs" aria-label="Views of the workload">
          <a href={link(kind, workload)} aria-current={showsLogs ? undefined : "page"}>
            Overview
          </a>
          <a href={`${link(kind, workload)}/logs`} aria-current={showsLogs ? "page" : undefined}>
            Logs
          </a>
        </nav>
      )}
      {showsLogs ? (
        <Card title="Logs of all pods and their earlier runs">
          <MergedLogs selection={{ namespace: workload.metadata.namespace ?? "", labelSelector: selector }} />
        </Card>
      ) : (
        <Overview kind={kind} workload={workload} />
      )}
    </>
  );
}

function Overview({ kind, workload }: { kind: Kind; workload: Workload }) {
  const { metadata, spec } = workload;
  const all = useWatch<Pod>("pods", metadata.namespace);
  const children = useWatch(kind.endsWith("Job") ? RESOURCES.Job : RESOURCES.ReplicaSet, metadata.namespace);
  const owned = children.data?.filter((child) => controllerOf(child)?.uid === metadata.uid) ?? [];
  const owners = new Set([workload, ...owned].map((one) => one.metadata.uid));
  const pods = all.data?.filter((pod) => owners.has(controllerOf(pod)?.uid ?? "")) ?? [];
  const usage = useUsage(pods, spec.selector?.matchLabels);
  const state = rollout(kind, workload);
  const waiting = state.tone === "ok" ? [] : pods.filter((pod) => reasons(pod).length);
  waiting.sort((a, b) => Number("deletionTimestamp" in a.metadata) - Number("deletionTimestamp" in b.metadata));
  return (
    <>
      <Card title={kind.endsWith("Job") ? "Progress" : "Rollout"}>
        <p role="status">{plain(state.detail)}</p>
        <div class="rollout">
          {Object.entries(state.meters).map(([label, value]) => (
            <Meter label={label} value={value} max={state.desired} text={`${value} of ${state.desired}`} />
          ))}
        </div>
        {waiting.slice(0, EXPLAINED_MAX).map((pod) => (
          <Reasons pod={pod} isNamed />
        ))}
        {waiting.length > EXPLAINED_MAX && <p class="muted">{waiting.length - EXPLAINED_MAX} more are not ready.</p>}
      </Card>
      <UsagePlots usage={usage} />
      <Card title="Pods">
        <Load remote={all.data && !children.data && !pods.length ? children : all} what="pods">
          {() => (pods.length ? <PodTable pods={pods} /> : <Empty title="It has no pods" />)}
        </Load>
      </Card>
      <Events object={workload} />
      <Details object={workload}>
        <dt>Images</dt>
        <dd class="mono">{plain(imagesOf(spec.template ?? spec.jobTemplate?.spec?.template))}</dd>
      </Details>
    </>
  );
}
