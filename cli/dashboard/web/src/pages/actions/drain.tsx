// Drains a node through the eviction API, which enforces PodDisruptionBudgets.
import { useState } from "preact/hooks";
import { ApiError, get, query, send } from "../../api";
import { Cell, useCell } from "../../cell";
import { count, plain } from "../../format";
import type { Pod, State } from "../../kube";
import { type Remote, sleep } from "../../store";
import { Card, Confirm, Load, Meter, Table, toast } from "../../ui";
import { controllerOf, fields, pathOf } from "../workloads/model";
import { StateBadge } from "../workloads/parts";

const ROUND_MS = 1000;

interface Eviction extends State {
  pod: Pod;
  detail?: string;
}

interface Drain {
  state: "running" | "stopped" | "done";
  evictions: Eviction[];
}

/** The drains of this tab by node. They continue while the user is on another page. */
export const drains = new Cell(new Map<string, Drain>());
const publish = () => drains.set(new Map(drains.value));

export function stopDrain(node: string) {
  const drain = drains.value.get(node);
  if (drain?.state !== "running") return;
  drain.state = "stopped";
  publish();
}

export const setCordon = (node: string, unschedulable: boolean) =>
  send("PATCH", `/api/v1/nodes/${node}`, { spec: { unschedulable } }, "application/merge-patch+json");

const nameOf = ({ metadata }: Pod) => `${metadata.namespace}/${metadata.name}`;
const stays = (pod: Pod) =>
  controllerOf(pod)?.kind === "DaemonSet" || "kubernetes.io/config.mirror" in (pod.metadata.annotations ?? {});

/** What an eviction destroys: the cases for which `kubectl drain` needs --force or --delete-emptydir-data. */
function loss(pod: Pod): string | undefined {
  if (["Succeeded", "Failed"].includes(pod.status?.phase ?? "")) return;
  if (!controllerOf(pod)) return "It has no controller, so nothing replaces it";
  if (pod.spec.volumes?.some(({ emptyDir }) => emptyDir)) return "The data in its emptyDir volumes is deleted";
}

async function evict({ metadata: { name, namespace, uid } }: Pod, path: string): Promise<Omit<Eviction, "pod">> {
  const deleteOptions = { preconditions: { uid } };
  try {
    await send("POST", path, {
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name, namespace },
      deleteOptions,
    });
    return { label: "Terminating", tone: "info", detail: "" };
  } catch (thrown) {
    const { code, message: detail } = ApiError.from(thrown);
    return code === 429 ? { label: "Blocked", tone: "warn", detail } : { label: "Retrying", tone: "bad", detail };
  }
}

async function podsOn(node: string): Promise<Pod[]> {
  const fieldSelector = fields({ "spec.nodeName": node });
  return (await get<{ items: Pod[] | null }>(`/api/v1/pods${query({ fieldSelector })}`)).items ?? [];
}

async function run(node: string, drain: Drain) {
  while (drain.state === "running") {
    const present = await podsOn(node).catch(() => undefined);
    for (const eviction of present ? drain.evictions : []) {
      const pod = present?.find(({ metadata }) => metadata.uid === eviction.pod.metadata.uid);
      if (drain.state !== "running") return;
      if (!pod) Object.assign(eviction, { label: "Evicted", tone: "ok", detail: "" });
      else if (pod.metadata.deletionTimestamp)
        Object.assign(eviction, { label: "Terminating", tone: "info", detail: "" });
      else Object.assign(eviction, await evict(pod, `${pathOf("pods", pod)}/eviction`));
    }
    if (drain.evictions.every(({ tone }) => tone === "ok")) {
      drain.state = "done";
      toast(`Drained ${node}.`);
    }
    publish();
    await sleep(ROUND_MS);
  }
}

export function DrainDialog({ node, pods, onClose }: { node: string; pods: Remote<Pod[]>; onClose: () => void }) {
  const [acceptsLoss, setAcceptsLoss] = useState(false);
  const leaving = pods.data?.filter((pod) => !stays(pod)) ?? [];
  const losses = leaving.filter(loss);
  const onConfirm = async () => {
    await setCordon(node, true);
    const all = (await podsOn(node)).filter((pod) => !stays(pod));
    if (!acceptsLoss && all.some(loss)) throw new Error(`${node} is cordoned, but its pods changed. Review them.`);
    const drain: Drain = { state: "running", evictions: all.map((pod) => ({ pod, label: "Waiting", tone: "muted" })) };
    drains.value.set(node, drain);
    publish();
    void run(node, drain);
  };
  const disabled = !pods.data || (losses.length > 0 && !acceptsLoss);
  return (
    <Confirm title={`Drain ${node}?`} action="Drain" danger {...{ disabled, onConfirm, onClose }}>
      <Load remote={pods} what="its pods">
        {() => (
          <p>
            This cordons the node and evicts {count(leaving.length, "pod")}, as fast as PodDisruptionBudgets allow.
            DaemonSet pods stay. If you close this tab, the evictions stop and the node stays cordoned.
          </p>
        )}
      </Load>
      {losses.length > 0 && (
        <>
          <Table label="Losses" columns={["Pod", "Loss"]}>
            {losses.map((pod) => (
              <tr>
                <td class="nowrap">{nameOf(pod)}</td>
                <td class="prose">{loss(pod)}</td>
              </tr>
            ))}
          </Table>
          <label class="choice">
            <input type="checkbox" checked={acceptsLoss} onChange={() => setAcceptsLoss(!acceptsLoss)} />
            Evict these pods too
          </label>
        </>
      )}
    </Confirm>
  );
}

export function DrainProgress({ node }: { node: string }) {
  const drain = useCell(drains).get(node);
  if (!drain) return null;
  const { state, evictions } = drain;
  const [done, total] = [evictions.filter(({ tone }) => tone === "ok").length, evictions.length];
  const label = { running: "Draining", stopped: "Stopped", done: "Drained" }[state];
  return (
    <Card title="Drain" actions={state === "running" && <button onClick={() => stopDrain(node)}>Stop</button>}>
      <Meter label={label} value={done} max={total} text={`${done} of ${count(total, "pod")} evicted`} />
      {state === "stopped" && <p>No more pods are evicted. Stopping a drain does not uncordon the node.</p>}
      {state !== "stopped" && total > 0 && (
        <Table label="Evictions" columns={["Pod", "Status", "Detail"]}>
          {evictions.map((eviction) => (
            <tr>
              <td class="nowrap">{nameOf(eviction.pod)}</td>
              <td>
                <StateBadge state={eviction} />
              </td>
              <td class="prose">{plain(eviction.detail ?? "")}</td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}
