// A drill: the predicted impact of losing a node, and the impact measured while it is disconnected.
import { useState } from "preact/hooks";
import { ApiError, send } from "../../api";
import { Cell, useCell } from "../../cell";
import { duration, plain } from "../../format";
import { href } from "../../router";
import { useNow, usePoll } from "../../store";
import { Badge, Card, Confirm, Load, Meter, Table, toast } from "../../ui";

/** A pod that moves has `node` and `predictedMs`. One that stays down has `reason`. */
interface Impact {
  pod: string;
  node?: string;
  predictedMs?: number;
  measuredMs?: number | null;
  reason?: string;
}

interface Drill {
  state: "running" | "done" | "failed";
  impacts: Impact[];
  startMs: number;
  seconds: number;
  error?: string;
}

/** The drills of this tab by node. The node ends a drill on its own timer, whatever happens to the tab. */
export const drills = new Cell(new Map<string, Drill>());

async function run(node: string, seconds: number, impacts: Impact[]) {
  const drill: Drill = { state: "running", impacts, seconds, startMs: Date.now() };
  const update = (change: Partial<Drill>) => drills.set(new Map(drills.value).set(node, { ...drill, ...change }));
  update({});
  try {
    update({ state: "done", impacts: await send<Impact[]>("POST", `/local/drill/${node}/${seconds}`) });
    toast(`The drill of ${node} is over.`);
  } catch (thrown) {
    update({ state: "failed", error: ApiError.from(thrown).message });
  }
}

function Impacts({ impacts, isMeasured }: { impacts: Impact[]; isMeasured?: boolean }) {
  if (!impacts.length) return <p>No pod runs on this node, so its loss has no impact.</p>;
  const measured = ({ measuredMs, node }: Impact) =>
    measuredMs == null ? (
      node && <Badge tone="warn">Not recovered</Badge>
    ) : (
      <strong>{(measuredMs / 1000).toFixed(1)} s</strong>
    );
  return (
    <Table label="Impact" columns={["Pod", "Predicted", ...(isMeasured ? ["Measured"] : []), "Outcome"]}>
      {impacts.map((impact) => (
        <tr class="nowrap">
          <td>{impact.pod}</td>
          <td data-label="Predicted">
            {impact.predictedMs ? duration(impact.predictedMs) : <Badge tone="bad">Down</Badge>}
          </td>
          {isMeasured && <td data-label={impact.node && "Measured"}>{measured(impact)}</td>}
          <td class="prose">
            {impact.node ? `Serves again on ${impact.node}` : `Stays down: ${plain(impact.reason ?? "")}`}
          </td>
        </tr>
      ))}
    </Table>
  );
}

export function DrillDialog({ node, onClose }: { node: string; onClose: () => void }) {
  const [seconds, setSeconds] = useState("30");
  const prediction = usePoll<Impact[]>(`/local/drill/${node}`, 0);
  const onConfirm = async () => void run(node, Number(seconds), prediction.data ?? []);
  return (
    <Confirm
      title={`Run a drill on ${node}?`}
      action="Disconnect"
      danger
      disabled={!prediction.data}
      {...{ onConfirm, onClose }}
    >
      <p>
        The node disconnects from the servers, as in a network partition, and a real failover follows. It reconnects by
        itself, even if you close this tab.
      </p>
      <label class="row">
        Seconds
        <input
          type="number"
          required
          min={5}
          max={600}
          value={seconds}
          onInput={(e) => setSeconds(e.currentTarget.value)}
        />
      </label>
      <Load remote={prediction} what="the prediction">
        {(impacts) => <Impacts impacts={impacts} />}
      </Load>
    </Confirm>
  );
}

function Countdown({ drill: { startMs, seconds } }: { drill: Drill }) {
  const now = useNow(250);
  const left = Math.ceil(seconds - Math.max(0, now - startMs) / 1000);
  const text = left > 0 ? `${left} s left` : "Waiting for the node to be Ready";
  return <Meter label="Disconnected" value={seconds - left} max={seconds} text={text} />;
}

export function DrillProgress({ node }: { node: string }) {
  const drill = useCell(drills).get(node);
  if (!drill) return null;
  const { state, seconds, error = "" } = drill;
  const [page, text] = state === "running" ? ["map", "Watch it on the map"] : ["timeline", "See the timeline"];
  return (
    <Card title="Drill" actions={<a href={href(page)}>{text}</a>}>
      {state === "running" && <Countdown drill={drill} />}
      {state === "done" && <p role="status">{`${node} was disconnected for ${seconds} s and is Ready again.`}</p>}
      {state === "failed" && (
        <p class="notice bad" role="alert">
          The drill has no result: {plain(error)}. A disconnected node reconnects by itself after {seconds} s.
        </p>
      )}
      <Impacts impacts={drill.impacts} isMeasured={state === "done"} />
    </Card>
  );
}
