// Watches the history of incidents.
import { useEffect, useState } from "preact/hooks";
import { ApiError, query, streamLines } from "../../api";
import { isTransient, type Remote, sleep } from "../../store";
import type { Report } from "./model";

/** The shortest time between two watches. An older server ends each after one report, so this is its polling period. */
const RESTART_MS = 1000;
const DENIED_MS = 5000;

export interface History extends Report {
  /** How far the server's clock is ahead of the browser's. */
  aheadMs: number;
}

/** The first report of a watch is complete, and each later one has the incidents that changed. */
function merge(known: Report | undefined, report: Report): History {
  const byId = new Map([...(known?.incidents ?? []), ...report.incidents].map((one) => [one.id, one]));
  const incidents = [...byId.values()].sort((a, b) => (a.id < b.id ? 1 : -1));
  return { ...report, incidents, aheadMs: report.nowMs - Date.now() };
}

export function useHistory(namespace: string): Remote<History> {
  const [history, setHistory] = useState<Remote<History>>({});
  useEffect(() => {
    const abort = new AbortController();
    void (async () => {
      while (!abort.signal.aborted) {
        let [data, pause] = [undefined as History | undefined, sleep(RESTART_MS)];
        const onLine = (line: string) => setHistory({ data: (data = merge(data, JSON.parse(line) as Report)) });
        try {
          await streamLines(`/skiff/timeline${query({ namespace, watch: true })}`, onLine, abort.signal);
        } catch (thrown) {
          const error = ApiError.from(thrown);
          if (error.code === 404) error.message = "this server records no timeline; upgrade it with skiff upgrade";
          if (!isTransient(error)) pause = sleep(DENIED_MS);
          setHistory((last) => ({ error, data: isTransient(error) ? last.data : undefined }));
        }
        await pause;
      }
    })();
    return () => abort.abort();
  }, [namespace]);
  return history;
}
