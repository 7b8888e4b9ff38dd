// Reads the moves of volumes from the annotations of PersistentVolumes.
import { plain } from "../../format";
import type { PersistentVolume, State } from "../../kube";

const MOVE = "skiff.dev/move";
const LAST_MOVE = "skiff.dev/last-move";

/** `Move` of skiff-types. */
interface Move {
  id: number;
  from: string;
  to: string;
  /** The new class, if it changes. The node on the replicated side only mounts the volume for the copy. */
  class?: string;
  volumes: { name: string }[];
  phase: string;
  error?: string;
}

export interface MoveView extends State {
  id: number;
  detail: string;
  /** The node that is receiving a copy, until the switch. */
  target?: string;
}

function describe(move: Move): Omit<MoveView, "id"> | undefined {
  const { phase, error = "" } = move;
  const target = move.class === "replicated" ? undefined : move.to;
  const to = target ?? "replicated storage";
  const from = move.class === "local-path" ? "replicated storage" : move.from;

  const moving = { label: `Moving to ${to}`, tone: "info", target } as const;
  switch (phase) {
    case "Copying":
      return { ...moving, detail: "Copying while its pods run" };
    case "Stopping":
      return { ...moving, detail: "Stopping its pods, and copying the last changes" };
    case "Switched":
      return { label: "Moved", tone: "info", detail: `Removing the old copy from ${from}` };
    case "RollingBack":
      return { label: "Rolling back", tone: "warn", detail: `Not moved to ${to}: ${error}` };
    case "RolledBack":
      return { label: "Move failed", tone: "warn", detail: `Removing the unused copy from ${to}. Cause: ${error}` };
    case "Failed":
      return { label: "Move failed", tone: "warn", detail: `Not moved to ${to}: ${error}` };
  }
}

/** Like the servers, this ignores an annotation that is malformed or was copied from another volume. */
function moveOf({ metadata }: PersistentVolume): Move | undefined {
  const text = metadata.annotations?.[MOVE];
  if (!text) return undefined;

  try {
    const move = JSON.parse(text) as Move;
    const names = move.volumes.map(({ name }) => name);
    const hasStrings = [move.from, move.to, move.error ?? ""].every((field) => typeof field === "string");
    return hasStrings && typeof move.id === "number" && names[0] === metadata.name ? move : undefined;
  } catch {
    return undefined;
  }
}

/** Returns a lookup of a volume's latest move. Of volumes that move together, only the first has the annotation. */
export function viewMoves(volumes: PersistentVolume[]): (volume: PersistentVolume) => MoveView | undefined {
  const latest = new Map<string, MoveView>();
  for (const move of volumes.flatMap((volume) => moveOf(volume) ?? []).sort((a, b) => a.id - b.id)) {
    const state = describe(move);
    if (!state) continue;

    const view = { ...state, id: move.id, label: plain(state.label), detail: plain(state.detail) };
    move.volumes.forEach(({ name }) => latest.set(name, view));
  }

  return ({ metadata }) => {
    const move = latest.get(metadata.name);
    const isSuperseded = move && Number(metadata.annotations?.[LAST_MOVE]) > move.id;
    return isSuperseded ? undefined : move;
  };
}
