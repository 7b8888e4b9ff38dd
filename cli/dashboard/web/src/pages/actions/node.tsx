// A node's page, with its actions: cordon, drain and drill.
import { useState } from "preact/hooks";
import { useCell } from "../../cell";
import { plain } from "../../format";
import { isNodeUp, nodeState, type Node, type Pod } from "../../kube";
import { href } from "../../router";
import { useWatch, type Remote } from "../../store";
import { Card, Confirm, Empty, Load, PageHeader, toast } from "../../ui";
import { fields } from "../workloads/model";
import { Origin, PodTable } from "../workloads/parts";
import { Action, type Right } from "./button";
import { DrainDialog, DrainProgress, drains, setCordon, stopDrain } from "./drain";
import { DrillDialog, DrillProgress, drills } from "./drill";

const PATCH: Right = ["patch", "", "nodes"];
const LIST_PODS: Right = ["list", "", "pods"];

function Cordon({ name, cordons, onClose }: { name: string; cordons: boolean; onClose: () => void }) {
  const [action] = useState(cordons ? "Cordon" : "Uncordon");
  const onConfirm = async () => {
    if (action === "Uncordon") stopDrain(name);
    await setCordon(name, action === "Cordon");
    toast(`${action}ed ${name}.`);
  };
  return (
    <Confirm title={`${action} ${name}?`} {...{ action, onConfirm, onClose }}>
      <p>
        {action === "Cordon"
          ? "The scheduler places no new pods on it, including the spares of a failover. Its pods keep running."
          : "The scheduler places new pods on it again. Pods that were evicted do not move back."}
      </p>
    </Confirm>
  );
}

function NodeActions({ node, pods }: { node: Node; pods: Remote<Pod[]> }) {
  const { name } = node.metadata;
  const isDraining = useCell(drains).get(name)?.state === "running";
  const isInDrill = useCell(drills).get(name)?.state === "running";
  const isReady = isNodeUp(node);
  const cordons = !node.spec?.unschedulable;
  return (
    <>
      <Action label={cordons ? "Cordon" : "Uncordon"} rights={[PATCH]}>
        {(onClose) => <Cordon {...{ name, cordons, onClose }} />}
      </Action>
      <Action
        label="Drain"
        rights={[PATCH, LIST_PODS, ["create", "", "pods", "", "eviction"]]}
        obstacle={isDraining && "a drain is running"}
      >
        {(close) => <DrainDialog node={name} pods={pods} onClose={close} />}
      </Action>
      <Action
        label="Drill"
        rights={[["create", "", "nodes", "", "proxy"], LIST_PODS]}
        obstacle={isInDrill ? "a drill is running" : !isReady && "the node is not Ready"}
      >
        {(close) => <DrillDialog node={name} onClose={close} />}
      </Action>
    </>
  );
}

export function NodePage({ name }: { name: string }) {
  const nodes = useWatch<Node>("nodes");
  const pods = useWatch<Pod>("pods", "", fields({ "spec.nodeName": name }));
  const node = nodes.data?.find(({ metadata }) => metadata.name === name);
  const page = (node: Node) => (
    <>
      <Origin kind="Node" object={node} state={nodeState(node)} />
      <DrillProgress node={name} />
      <DrainProgress node={name} />
      <Card title="Pods">
        <Load remote={pods} what="its pods">
          {(all) => (all.length ? <PodTable pods={all} /> : <Empty title="No pod runs on this node" />)}
        </Load>
      </Card>
    </>
  );
  const missing = (
    <Empty title={`There is no node ${plain(name)}`}>
      <a href={href("actions")}>See all nodes</a>
    </Empty>
  );
  return (
    <>
      <PageHeader title={plain(name)}>{node && <NodeActions node={node} pods={pods} />}</PageHeader>
      <Load remote={nodes} what="nodes">
        {() => (node ? page(node) : missing)}
      </Load>
    </>
  );
}
