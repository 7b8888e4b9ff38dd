// The Volumes page: replicated storage, and each PVC with its node, size, pods, move and last good backup.
import { useMemo, useState } from "preact/hooks";
import { bytes, count, plain } from "../../format";
import { quantity, type Pod } from "../../kube";
import { useNamespace } from "../../session";
import { useWatch } from "../../store";
import { Badge, Card, Empty, Load, PageHeader, Search } from "../../ui";
import { link } from "../workloads/model";
import { LongTable, StateBadge } from "../workloads/parts";
import { matchesVolume, useVolumes, type VolumeView } from "./model";
import { copiesOf, useStorage, type StorageStatus } from "./storage";
import { StorageCard } from "./storage-card";
import { useUsage } from "./usage";
import { Warning } from "./warning";
import "./volumes.css";

const COLUMNS = ["Claim", "Node", "Size", "Used", "Pods", "Last good backup", "Status"];
/** A notice or a cell counts the names beyond these. */
const MAX_NAMED = 8;

const remainder = ({ length }: unknown[]) => (length > MAX_NAMED ? ` and ${length - MAX_NAMED} more` : "");
const names = (volumes: VolumeView[]) => volumes.slice(0, MAX_NAMED).map(({ key }) => key).join(", ") + remainder(volumes);

/** The pods that have not terminated, by NAMESPACE/NAME of each PVC that they use. */
function podsByClaim(pods: Pod[]): Map<string, Set<Pod>> {
  const byClaim = new Map<string, Set<Pod>>();
  for (const pod of pods.filter(({ status }) => status?.phase !== "Succeeded" && status?.phase !== "Failed")) {
    for (const volume of pod.spec.volumes ?? []) {
      const claim = volume.ephemeral ? `${pod.metadata.name}-${volume.name}` : volume.persistentVolumeClaim?.claimName;
      if (!claim) continue;

      const key = `${pod.metadata.namespace}/${claim}`;
      byClaim.set(key, (byClaim.get(key) ?? new Set<Pod>()).add(pod));
    }
  }
  return byClaim;
}

function Notices({ data = [], volumesError, backupsProblem }: ReturnType<typeof useVolumes>) {
  const missing = data.filter(({ backup }) => backup?.isMissing);
  const torn = data.filter(({ backup }) => backup?.isTorn);
  if (data.length === 0) return null;

  return (
    <>
      {missing.length > 0 && (
        <Warning>
          <strong>No good backup of {names(missing)}.</strong> Scheduled backups include volumes when the servers run
          with <code class="nowrap">--backup-incremental</code>. If yours do, the Health page shows whether they fail.
        </Warning>
      )}
      {torn.length > 0 && (
        <Warning>
          <strong>The newest copy of {names(torn)} is not consistent.</strong> It does not count as a good backup. The
          event <code>BackupInconsistent</code> has the cause.
        </Warning>
      )}
      {backupsProblem && <p class="muted">The state of backups is unknown: {plain(backupsProblem)}.</p>}
      {volumesError && (
        <p class="muted">
          Nodes, moves and backups are unknown:{" "}
          {volumesError.code === 403 ? "you do not have access to PersistentVolumes" : plain(volumesError.message)}.
        </p>
      )}
    </>
  );
}

function PodLinks({ pods }: { pods: Pod[] }) {
  return (
    <span class="row">
      {pods.slice(0, MAX_NAMED).map((pod) => (
        <a key={pod.metadata.uid} href={link("Pod", pod)}>
          {pod.metadata.name}
        </a>
      ))}
      {pods.length ? remainder(pods) : "–"}
    </span>
  );
}

interface RowProps {
  volume: VolumeView;
  pods?: Pod[];
  usedBytes?: number;
  storage?: StorageStatus;
}

function Row({ volume, pods, usedBytes, storage }: RowProps) {
  const { key, local, isReplicated, isUnread, size, backup, state, move } = volume;
  return (
    <tr class="volume" data-volume={key}>
      <td>{key}</td>
      <td data-label="Node">{isReplicated ? "Replicated" : (local?.node ?? (isUnread ? "Unknown" : "–"))}</td>
      <td data-label="Size" class="nowrap">
        {size ? bytes(quantity(size)) : "–"}
      </td>
      <td data-label="Used" class="nowrap">
        {usedBytes === undefined ? "–" : bytes(usedBytes)}
      </td>
      <td data-label="Pods">{pods ? <PodLinks pods={pods} /> : "Unknown"}</td>
      <td data-label="Backup" title={backup?.lastGood && new Date(backup.lastGood).toLocaleString()}>
        <span class="row">
          {backup ? <StateBadge state={backup} /> : "–"}
          {backup?.isTorn && <Badge tone="warn">Newest copy not consistent</Badge>}
        </span>
      </td>
      <td class="prose">
        <span class="row">
          <StateBadge state={state} />
          {isReplicated && storage && <StateBadge state={copiesOf(storage)} />}
          {move && move !== state && <StateBadge state={move} />}
        </span>
        {move && <p class="muted">{move.detail}</p>}
      </td>
    </tr>
  );
}

function List({ initialFilter }: { initialFilter: string }) {
  const namespace = useNamespace();
  const volumes = useVolumes(namespace);
  const pods = useWatch<Pod>("pods", namespace).data;
  const podsOf = useMemo(() => pods && podsByClaim(pods), [pods]);
  const usage = useUsage();
  const { data: storage, error: storageError } = useStorage();
  const [filter, setFilter] = useState(initialFilter);

  const text = filter.trim().toLowerCase();
  const shown = volumes.data?.filter((volume) => matchesVolume(volume, text)) ?? [];
  const row = (volume: VolumeView) => {
    const pods = podsOf && [...(podsOf.get(volume.key) ?? [])];
    return <Row key={volume.uid} volume={volume} pods={pods} usedBytes={usage.usedBytes[volume.uid]} storage={storage} />;
  };
  const measure = shown.some(({ local }) => local) && (
    <button disabled={usage.isMeasuring} onClick={() => usage.measure(shown)}>
      {usage.isMeasuring ? "Measuring" : "Measure use"}
    </button>
  );

  return (
    <>
      <PageHeader title="Volumes">
        <Search label="Filter by name or state" value={filter} onInput={setFilter} />
      </PageHeader>
      <Notices {...volumes} />
      {storage && <StorageCard status={storage} />}
      {storageError && shown.some(({ isReplicated }) => isReplicated) && (
        <p class="muted">
          The state of replicated storage is unknown:{" "}
          {storageError.code === 403 ? "reading it needs the role cluster-admin" : plain(storageError.message)}.
        </p>
      )}
      <Card title={shown.length ? count(shown.length, "volume") : "Claims"} actions={measure}>
        {usage.problems.map((problem) => (
          <Warning key={problem}>{plain(problem)}</Warning>
        ))}
        <Load remote={volumes} what="volumes">
          {() =>
            shown.length ? (
              <LongTable label="Volumes" columns={COLUMNS} all={shown} row={row} />
            ) : (
              <Empty title={text ? "No volume matches the filter" : `No volumes in ${namespace || "the cluster"}`} />
            )
          }
        </Load>
      </Card>
    </>
  );
}

/** The rest of the route presets the filter, as in #/volumes/default/db. */
export function Volumes({ path }: { path: string[] }) {
  const filter = plain(path.join("/"));
  return <List key={filter} initialFilter={filter} />;
}
