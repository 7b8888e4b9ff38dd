// Joins PVCs, PersistentVolumes, nodes and backups into the volumes that the map and the Volumes page show.
import { useMemo } from "preact/hooks";
import { plain } from "../../format";
import { condition, isNodeUp, type Claim, type Node, type PersistentVolume, type State, type Tone } from "../../kube";
import { usePoll, useWatch } from "../../store";
import { type BackupStatus, type BackupView, UNKNOWN_BACKUP, viewBackups, whyUnknown } from "./backups";
import { type MoveView, viewMoves } from "./moves";

const DRIVER = "local-path.skiff.dev";
const REPLICATED_DRIVER = "replicated.skiff.dev";
const NOT_BACKED_UP: BackupView = { label: "Not backed up by Skiff", tone: "muted" };
const BACKUP_POLL_MS = 5000;
const PHASE_TONES: Record<string, Tone> = { Bound: "ok", Pending: "info", Lost: "bad", Failed: "bad" };

export interface VolumeView {
  uid: string;
  /** NAMESPACE/NAME of the PVC, or the name of a PersistentVolume that has none. */
  key: string;
  name: string;
  size?: string;
  /** Set for a `local-path` volume, if the user may read PersistentVolumes. */
  local?: { node: string; directory: string };
  isReplicated: boolean;
  /** Whether the PVC names a PersistentVolume that the page could not read. */
  isUnread: boolean;
  /** The first of: a problem of its node, a move, its phase. */
  state: State;
  move?: MoveView;
  /** Missing while a PVC has no volume. */
  backup?: BackupView;
}

function locationOf(volume?: PersistentVolume): VolumeView["local"] {
  const csi = volume?.spec?.csi;
  const node = csi?.volumeAttributes?.node;
  return csi?.driver === DRIVER && node ? { node: plain(node), directory: csi.volumeHandle } : undefined;
}

function nodeProblem(node?: Node): State | undefined {
  if (!node) return { label: "Node removed", tone: "bad" };
  if (condition(node, "Ready")?.status === "False") return { label: "Node not ready", tone: "bad" };
  return isNodeUp(node) ? undefined : { label: "Node unreachable", tone: "bad" };
}

function phaseOf({ metadata, status }: Claim | PersistentVolume): State {
  const phase = metadata.deletionTimestamp ? "Terminating" : (status?.phase ?? "Pending");
  return { label: plain(phase), tone: Object.hasOwn(PHASE_TONES, phase) ? PHASE_TONES[phase] : "muted" };
}

interface Sources {
  namespace: string;
  claims: Claim[];
  volumes?: PersistentVolume[];
  nodes?: Node[];
  status?: BackupStatus;
}

/** One entry for each PVC, then one for each PersistentVolume without a PVC, which may still hold data. */
function viewVolumes({ namespace, claims, volumes = [], nodes, status }: Sources): VolumeView[] {
  const volumesByName = new Map(volumes.map((volume) => [volume.metadata.name, volume]));
  const nodesByName = nodes && new Map(nodes.map((node) => [node.metadata.name, node]));
  const backupOf = viewBackups(status);
  const moveOf = viewMoves(volumes);

  const view = (object: Claim | PersistentVolume, volume?: PersistentVolume): VolumeView => {
    const { uid, name, namespace } = object.metadata;
    const local = locationOf(volume);
    const isReplicated = volume?.spec?.csi?.driver === REPLICATED_DRIVER;
    const move = volume && moveOf(volume);
    const problem = local && nodesByName && nodeProblem(nodesByName.get(local.node));
    return {
      uid,
      key: namespace ? `${namespace}/${name}` : name,
      name,
      size: volume?.spec?.capacity?.storage,
      local,
      isReplicated,
      isUnread: false,
      state: problem ?? move ?? phaseOf(object),
      move,
      backup: volume && (local || isReplicated ? backupOf(volume.metadata.name) : NOT_BACKED_UP),
    };
  };

  const viewClaim = (claim: Claim): VolumeView => {
    const volume = volumesByName.get(claim.spec?.volumeName ?? "");
    const size = claim.status?.capacity?.storage ?? claim.spec?.resources?.requests?.storage;
    const known = { ...view(claim, volume), size };
    return claim.spec?.volumeName && !volume ? { ...known, isUnread: true, backup: UNKNOWN_BACKUP } : known;
  };

  const claimed = new Set(claims.map(({ spec }) => spec?.volumeName));
  const unclaimed = volumes
    .filter(({ metadata }) => !claimed.has(metadata.name))
    .filter(({ spec }) => !namespace || spec?.claimRef?.namespace === namespace);
  return [...claims.map(viewClaim), ...unclaimed.map((volume) => view(volume, volume))];
}

/** The live volumes of a namespace, or of all. It needs only the right to list PVCs. */
export function useVolumes(namespace: string) {
  const { data: claims, error } = useWatch<Claim>("persistentvolumeclaims", namespace);
  const { data: volumes, error: volumesError } = useWatch<PersistentVolume>("persistentvolumes");
  const { data: nodes } = useWatch<Node>("nodes");
  const backups = usePoll<BackupStatus>(volumes?.length ? "/skiff/admin/backup/status" : null, BACKUP_POLL_MS);

  // The last known status would show ages that have stopped growing.
  const status = backups.error ? undefined : backups.data;
  const isLoaded = Boolean(volumes ?? volumesError);
  const data = useMemo(
    () => (claims && isLoaded ? viewVolumes({ namespace, claims, volumes, nodes, status }) : undefined),
    [namespace, claims, isLoaded, volumes, nodes, status],
  );
  return { data, error, volumesError, backupsProblem: whyUnknown(backups) };
}

/** The state that most needs attention, for a view with space for one. */
export function summaryOf({ state, backup }: VolumeView): State {
  if (state.tone !== "ok") return state;
  if (backup?.isMissing) return backup;
  return backup?.isTorn ? { label: "Backup not consistent", tone: "warn" } : state;
}

/** `text` is in lower case. */
export function matchesVolume({ key, local, isReplicated, state, move, backup }: VolumeView, text: string): boolean {
  const torn = backup?.isTorn ? "backup not consistent" : "";
  const location = isReplicated ? "replicated" : local?.node;
  return [key, location, state.label, move?.label, backup?.label, torn].join(" ").toLowerCase().includes(text);
}
