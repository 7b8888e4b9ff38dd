// Reads the status of replicated storage, and words it.
import { plain } from "../../format";
import type { State, Tone } from "../../kube";
import { usePoll, type Remote } from "../../store";

const POLL_MS = 3000;
const COPIES = 3;
const TONES = new Map<string, Tone>([
  ["Healthy", "ok"],
  ["Up", "ok"],
  ["Rebuilding", "warn"],
  ["Degraded", "warn"],
  ["Unavailable", "bad"],
  ["Down", "bad"],
]);

export interface StorageMachine {
  node: string;
  state: string;
  /** Whether its monitor is in the quorum, if it has one. */
  monitor: boolean | null;
  disk: string | null;
  sizeBytes: number;
  usedBytes: number;
}

/** `Status` of skiff-storage. */
export interface StorageStatus {
  health: string;
  summary: string;
  /** Ceph did not respond, so a machine that is "Up" only sends heartbeats. */
  isUnobserved?: boolean;
  /** Of the least protected data. */
  copies: number;
  rebuiltPercent: number | null;
  capacityBytes: number;
  reservedBytes: number;
  usedBytes: number;
  activity: string | null;
  machines: StorageMachine[];
  problems: string[];
}

/** Has no data while storage is disabled, or after an error, when the last status could claim copies that are gone. */
export function useStorage(): Remote<StorageStatus> {
  const { data, error } = usePoll<StorageStatus>("/skiff/admin/storage", POLL_MS);
  return { data: error || data?.health === "Disabled" ? undefined : data, error };
}

/** For the health of the storage or the state of a machine. */
export const stateOf = (name: string): State => ({ label: plain(name), tone: TONES.get(name) ?? "info" });

export function copiesOf({ health, copies }: StorageStatus): State {
  const { label, tone } = stateOf(health);
  const isServing = tone === "ok" || tone === "warn";
  return { label: isServing ? `${copies} of ${COPIES} copies` : `Storage ${label.toLowerCase()}`, tone };
}
