// Scale, restart and roll back, with the requests that kubectl sends for them.
import { useState } from "preact/hooks";
import { send } from "../../api";
import { count, plain } from "../../format";
import type { KubeObject } from "../../kube";
import { useWatch } from "../../store";
import { Confirm, Empty, Load, toast } from "../../ui";
import { controllerOf, imagesOf, pathOf, RESOURCES, type Kind, type Template, type Workload } from "../workloads/model";
import { Action, type Right } from "./button";

const MERGE = "application/merge-patch+json";
const CAUSE = "kubernetes.io/change-cause";

interface Props {
  kind: Kind;
  workload: Workload;
  onClose: () => void;
}

interface Autoscaler extends KubeObject {
  spec: { scaleTargetRef: { kind: string; name: string } };
}

function Scale({ kind, workload, onClose }: Props) {
  const { name, namespace } = workload.metadata;
  const [replicas, setReplicas] = useState(String(workload.spec.replicas ?? 1));
  const autoscaler = useWatch<Autoscaler>("autoscaling/v2/horizontalpodautoscalers", namespace).data?.find(
    ({ spec: { scaleTargetRef: target } }) => target.kind === kind && target.name === name,
  );
  const overrider = autoscaler?.metadata.name ?? controllerOf(workload)?.name;
  const onConfirm = async () => {
    await send("PATCH", `${pathOf(RESOURCES[kind], workload)}/scale`, { spec: { replicas: Number(replicas) } }, MERGE);
    toast(`Scaled ${name} to ${count(Number(replicas), "replica")}.`);
  };
  return (
    <Confirm title={`Scale ${name}`} action="Scale" danger={replicas === "0"} {...{ onConfirm, onClose }}>
      <label class="row">
        Replicas
        <input type="number" required min={0} value={replicas} onInput={(e) => setReplicas(e.currentTarget.value)} />
        <span class="muted">now {workload.spec.replicas}</span>
      </label>
      {replicas === "0" && <p class="notice warn">This stops all of its pods.</p>}
      {overrider && (
        <p class="notice warn">
          {autoscaler ? "The HorizontalPodAutoscaler" : "Its controller"} {plain(overrider)} may override this number.
        </p>
      )}
    </Confirm>
  );
}

function Restart({ kind, workload, onClose }: Props) {
  const { name } = workload.metadata;
  const onConfirm = async () => {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await send(
      "PATCH",
      pathOf(RESOURCES[kind], workload),
      { spec: { template: { metadata: { annotations } } } },
      MERGE,
    );
    toast(`Restarting ${name}.`);
  };
  return (
    <Confirm title={`Restart ${name}?`} action="Restart" {...{ onConfirm, onClose }}>
      <p>A rollout replaces each of its pods, following the update strategy of the {kind}.</p>
      {workload.spec.updateStrategy?.type === "OnDelete" && (
        <p class="notice warn">Its strategy is OnDelete, so a pod is replaced only when you delete it.</p>
      )}
    </Confirm>
  );
}

/** A ReplicaSet or a ControllerRevision. */
interface Revision extends KubeObject {
  revision?: number;
  spec?: { template: Template };
  data?: { spec?: { template?: Template } };
}

const historyOf = (kind: Kind) => (kind === "Deployment" ? "replicasets" : "controllerrevisions");
const numberOf = (one: Revision) =>
  one.revision ?? Number(one.metadata.annotations?.["deployment.kubernetes.io/revision"]);

function restore(kind: Kind, workload: Workload, { metadata, spec, data }: Revision) {
  const path = pathOf(RESOURCES[kind], workload);
  if (!spec) return send("PATCH", path, data, "application/strategic-merge-patch+json");
  const value = structuredClone(spec.template);
  delete value.metadata?.labels?.["pod-template-hash"];
  // The controller copies the Deployment's annotations to the revision, which would otherwise lose its own cause.
  const annotations = { ...workload.metadata.annotations, [CAUSE]: metadata.annotations?.[CAUSE] };
  const patch = [
    { op: "replace", path: "/spec/template", value },
    { op: "add", path: "/metadata/annotations", value: annotations },
  ];
  return send("PATCH", path, patch, "application/json-patch+json");
}

function RollBack({ kind, workload, onClose }: Props) {
  const { name, namespace, uid } = workload.metadata;
  const history = useWatch<Revision>(`apps/v1/${historyOf(kind)}`, namespace);
  const own = history.data?.filter((one) => controllerOf(one)?.uid === uid) ?? [];
  const [current, ...earlier] = own.sort((a, b) => numberOf(b) - numberOf(a));
  const [choice, choose] = useState("");
  const chosen = earlier.find((one) => one.metadata.uid === choice) ?? earlier[0];
  const onConfirm = async () => {
    await restore(kind, workload, chosen);
    toast(`Rolling ${name} back to revision ${numberOf(chosen)}.`);
  };
  const describe = (one: Revision) => {
    const { annotations, creationTimestamp = "" } = one.metadata;
    const facts = [new Date(creationTimestamp).toLocaleString(), annotations?.[CAUSE]];
    return (
      <span class="reason">
        <span>
          <strong>Revision {numberOf(one)}</strong>{" "}
          <span class="muted">{plain(facts.filter(Boolean).join(" · "))}</span>
        </span>
        <span class="mono">{plain(imagesOf((one.spec ?? one.data?.spec)?.template))}</span>
      </span>
    );
  };
  const choices = () => (
    <>
      <p>A rollout replaces the pods of revision {numberOf(current)} with those of:</p>
      {earlier.map((one) => (
        <label class="choice" key={one.metadata.uid}>
          <input type="radio" name="revision" checked={one === chosen} onChange={() => choose(one.metadata.uid)} />
          {describe(one)}
        </label>
      ))}
    </>
  );
  return (
    <Confirm title={`Roll back ${name}?`} action="Roll back" disabled={!chosen} {...{ onConfirm, onClose }}>
      <Load remote={history} what="its revisions">
        {() => (chosen ? choices() : <Empty title="It has no earlier revision" />)}
      </Load>
    </Confirm>
  );
}

export function WorkloadActions(props: Omit<Props, "onClose">) {
  const { kind, workload } = props;
  const [plural, { namespace }] = [`${kind.toLowerCase()}s`, workload.metadata];
  const patch: Right = ["patch", "apps", plural, namespace];
  const paused = workload.spec.paused && "its rollout is paused";
  return (
    <>
      {["Deployment", "StatefulSet", "ReplicaSet"].includes(kind) && (
        <Action label="Scale" rights={[["patch", "apps", plural, namespace, "scale"]]}>
          {(close) => <Scale {...props} onClose={close} />}
        </Action>
      )}
      {["Deployment", "StatefulSet", "DaemonSet"].includes(kind) && (
        <>
          <Action label="Restart" rights={[patch]} obstacle={paused}>
            {(close) => <Restart {...props} onClose={close} />}
          </Action>
          <Action label="Roll back" rights={[patch, ["list", "apps", historyOf(kind), namespace]]} obstacle={paused}>
            {(close) => <RollBack {...props} onClose={close} />}
          </Action>
        </>
      )}
    </>
  );
}
