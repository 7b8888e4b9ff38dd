// Measures `local-path` volumes. A node walks every file for this, so it happens only on request.
import { useState } from "preact/hooks";
import { ApiError, send } from "../../api";
import type { VolumeView } from "./model";

/** `Survey` of skiff-types, by directory. */
interface Survey {
  used: Record<string, { bytes: number } | undefined>;
  problems: Record<string, string>;
}

export function useUsage() {
  const [usedBytes, setUsedBytes] = useState<Record<string, number | undefined>>({});
  const [problems, setProblems] = useState<string[]>([]);
  const [isMeasuring, setMeasuring] = useState(false);
  const report = (problem: string) => setProblems((known) => [...new Set([...known, problem])]);

  const measureNode = async (node: string, volumes: VolumeView[]) => {
    const directories = volumes.map(({ local }) => local?.directory ?? "");
    try {
      const survey = await send<Survey>("POST", `/skiff/admin/volumes/survey/${encodeURIComponent(node)}`, directories);
      volumes.forEach(({ uid, key }, index) => {
        const bytes = survey.used[directories[index]]?.bytes;
        if (bytes === undefined) report(`Cannot measure ${key}: ${survey.problems[directories[index]] ?? "no data"}`);
        else setUsedBytes((known) => ({ ...known, [uid]: bytes }));
      });
    } catch (thrown) {
      const { code, message } = ApiError.from(thrown);
      report(code === 403 ? "Measuring needs the role cluster-admin." : `Cannot measure volumes on ${node}: ${message}`);
    }
  };

  const measure = async (volumes: VolumeView[]) => {
    setMeasuring(true);
    setUsedBytes({});
    setProblems([]);

    const nodes = new Set(volumes.flatMap(({ local }) => local?.node ?? []));
    await Promise.all([...nodes].map((node) => measureNode(node, volumes.filter(({ local }) => local?.node === node))));
    setMeasuring(false);
  };

  return { usedBytes, problems, isMeasuring, measure };
}
