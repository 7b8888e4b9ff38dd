// A node's card, with its load, its pods and its volumes.
import { useState } from "preact/hooks";
import { bytes, count, plain } from "../../format";
import { nodeState, quantity } from "../../kube";
import { href, navigate } from "../../router";
import { Badge, Icon, Meter } from "../../ui";
import { memo } from "./memo";
import { isLost, type NodeView, type PodView } from "./model";
import { NodeVolumes } from "./volumes";

/** A card with more pods shows one square for each, and names only the first of those that need attention. */
const MAX_NAMED = 8;

const podRoute = (pod: PodView) => ["workloads", "Pod", pod.namespace, pod.name];

function PodRow({ pod }: { pod: PodView }) {
  return (
    <li class={`map-item ${pod.tone}`} data-pod={pod.name}>
      <Icon name={pod.tone} />
      <a class="clip" href={href(...podRoute(pod))} title={`${pod.namespace}/${pod.name}`}>
        {pod.name}
      </a>
      {pod.spareFor && <span class="tag">spare</span>}
      <span class={pod.tone === "ok" ? "sr-only" : "map-item-state"}>{pod.label}</span>
    </li>
  );
}

function Pods({ pods }: { pods: PodView[] }) {
  const [isExpanded, setExpanded] = useState(false);
  const isDense = pods.length > MAX_NAMED && !isExpanded;
  const named = isDense ? pods.filter((pod) => pod.tone === "bad" || pod.tone === "warn").slice(0, 3) : pods;
  const summary = `${pods.filter(({ tone }) => tone === "ok").length} of ${count(pods.length, "pod")} ready`;
  const open = ({ target, currentTarget }: Event) => {
    const pod = pods[[...(currentTarget as Element).children].indexOf(target as Element)];
    if (pod) navigate(...podRoute(pod));
  };
  return (
    <>
      {isDense && (
        <div class="squares" role="img" aria-label={summary} onClick={open}>
          {pods.map((pod) => (
            <i
              key={pod.uid}
              class={pod.spareFor ? `${pod.tone} spare` : pod.tone}
              title={`${pod.name}: ${pod.label}`}
            />
          ))}
        </div>
      )}
      {named.length > 0 && (
        <ul class="map-items">
          {named.map((pod) => (
            <PodRow key={pod.uid} pod={pod} />
          ))}
        </ul>
      )}
      {pods.length === 0 && <p class="muted small">No pods</p>}
      {pods.length > MAX_NAMED && (
        <button class="quiet small" aria-expanded={isExpanded} onClick={() => setExpanded(!isExpanded)}>
          {summary} · {isExpanded ? "Hide names" : "Show names"}
        </button>
      )}
    </>
  );
}

/** `cpu` and `memory` are the node's usage as quantities, if it is known. */
export const NodeCard = memo((props: NodeView & { cpu?: string; memory?: string }) => {
  const { name, node, pods, volumes } = props;
  const lost = isLost(props);
  const state = node ? nodeState(node) : lost ? ({ label: "Silent", tone: "bad" } as const) : undefined;
  const [cpu, memory] = lost ? [0, 0] : [quantity(props.cpu), quantity(props.memory)];
  const [maxCpu, maxMemory] = [quantity(node?.status?.allocatable?.cpu), quantity(node?.status?.allocatable?.memory)];
  const hasUsage = memory > 0 && maxCpu > 0;
  return (
    <li class={`card node${lost ? " lost" : ""}${name ? "" : " unscheduled"}`} data-node={name}>
      <div class="map-title">
        <h3 class="clip">{node ? <a href={href("actions", name)}>{name}</a> : name || "Waiting for a node"}</h3>
        {state && <Badge tone={state.tone}>{plain(state.label)}</Badge>}
      </div>
      {node && (
        <div class="node-load">
          <Meter label="CPU" value={cpu} max={maxCpu} text={hasUsage ? `${Math.round((100 * cpu) / maxCpu)}%` : "–"} />
          <Meter label="Memory" value={memory} max={maxMemory} text={hasUsage ? bytes(memory) : "–"} />
        </div>
      )}
      <Pods pods={pods} />
      {volumes.length > 0 && <NodeVolumes node={name} volumes={volumes} />}
    </li>
  );
});
