// Derives each volume's backup state from the servers' status, by the rules of `skiff status`.
import { age } from "../../format";
import type { State } from "../../kube";
import type { Remote } from "../../store";

/** `ClusterStatus` of skiff-backup. COMPAT(0.2): those servers omit the optional fields. */
export interface BackupStatus {
  now: string;
  claims?: Record<string, string>;
  servers: {
    files: { location: string; modified: string }[];
    goodCopies?: Record<string, string>;
    torn?: Record<string, string[]>;
  }[];
}

export interface BackupView extends State {
  /** The time of the newest consistent copy. */
  lastGood?: string;
  /** Set only if the servers report that they have no consistent copy. */
  isMissing?: boolean;
  /** Whether the newest copy is not consistent. */
  isTorn?: boolean;
}

export const UNKNOWN_BACKUP: BackupView = { label: "Unknown", tone: "muted" };

const isNewer = (time: string, other?: string) => !other || Date.parse(time) > Date.parse(other);

function newestByVolume(copies: (readonly [volume: string, time: string])[]): Map<string, string> {
  const newest = new Map<string, string>();
  for (const [volume, time] of copies) {
    if (isNewer(time, newest.get(volume))) newest.set(volume, time);
  }
  return newest;
}

/** Returns a lookup by the name of a PersistentVolume. Ages follow the server's clock. */
export function viewBackups(status?: BackupStatus): (volume: string) => BackupView {
  if (!status?.claims) return () => UNKNOWN_BACKUP;

  const tornByFile = new Map(status.servers.flatMap(({ torn = {} }) => Object.entries(torn)));
  const tornIn = (location: string) => tornByFile.get(location.split("/").pop() ?? "") ?? [];
  const files = status.servers.flatMap((server) => server.files);
  const torn = newestByVolume(files.flatMap((file) => tornIn(file.location).map((v) => [v, file.modified] as const)));
  const good = newestByVolume(status.servers.flatMap(({ goodCopies = {} }) => Object.entries(goodCopies)));

  return (volume) => {
    const lastGood = good.get(volume);
    const lastTorn = torn.get(volume);
    const isTorn = lastTorn !== undefined && isNewer(lastTorn, lastGood);

    if (!lastGood) return { label: "No good backup", tone: "warn", isMissing: true, isTorn };
    return { label: `${age(lastGood, Date.parse(status.now))} ago`, tone: "ok", lastGood, isTorn };
  };
}

/** The reason why the state of backups is unknown, unless it is known or loading. */
export function whyUnknown({ data, error }: Remote<BackupStatus>): string | undefined {
  if (error?.code === 403) return "reading it needs the role cluster-admin";
  if (error?.code === 404 || (data && !data.claims)) return "the server runs an older release; run skiff upgrade";
  return error?.message;
}
