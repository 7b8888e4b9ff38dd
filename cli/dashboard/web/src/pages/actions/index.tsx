// The Actions page: the way to each node's actions, and the YAML editor.
import { nodeState, type Node } from "../../kube";
import { href } from "../../router";
import { useWatch } from "../../store";
import { Card, Empty, Load, PageHeader } from "../../ui";
import { StateBadge } from "../workloads/parts";
import { ApplyYaml } from "./apply";
import { NodePage } from "./node";

function Nodes() {
  const list = (nodes: Node[]) => (
    <>
      <p class="muted">Choose a node to cordon or drain it, or to rehearse its loss in a drill.</p>
      <div class="node-links">
        {nodes.map((node) => (
          <a class="button" key={node.metadata.uid} href={href("actions", node.metadata.name)}>
            <span class="clip">{node.metadata.name}</span>
            <StateBadge state={nodeState(node)} />
          </a>
        ))}
      </div>
    </>
  );
  return (
    <Card title="Nodes">
      <Load remote={useWatch<Node>("nodes")} what="nodes">
        {(nodes) => (nodes.length ? list(nodes) : <Empty title="The cluster has no nodes" />)}
      </Load>
    </Card>
  );
}

export function Actions({ path: [node] }: { path: string[] }) {
  if (node) return <NodePage key={node} name={node} />;
  return (
    <>
      <PageHeader title="Actions">
        <span class="muted">
          Scale, restart and roll back are on the page of each <a href={href("workloads")}>workload</a>.
        </span>
      </PageHeader>
      <Nodes />
      <ApplyYaml />
    </>
  );
}
