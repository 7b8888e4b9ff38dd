// A container's log, or the merged logs of pods and their earlier runs, with follow and search.
// Only the newest lines are held, and escapes are shown as text.
import { useCallback, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, query, stream } from "../../api";
import { count, plain } from "../../format";
import { isTransient, type Remote, sleep } from "../../store";
import { Empty, Load, Search } from "../../ui";
import { type Decoder, mergedDecoder, mergedPath, type Selection } from "./merged";

const LINES_MAX = 5000;
/** A longer line is split, which bounds the memory. */
const LINE_LENGTH_MAX = 2000;
const RENDER_MS = 150;
const RETRY_MS = 1500;

/** Appends text to lines, of which the last is incomplete. */
function append(lines: string[], text: string) {
  for (const line of ((lines.pop() ?? "") + text).split("\n")) {
    for (let at = 0; at === 0 || at < line.length; at += LINE_LENGTH_MAX) {
      lines.push(line.slice(at, at + LINE_LENGTH_MAX));
    }
  }
  lines.splice(0, lines.length - LINES_MAX - 1);
}

type Log = Remote<string[]> & { warnings?: string[] };

/** Streams a log from its tail. A new `run` or a broken stream starts over, so no line is lost or repeated. */
function useLog(path: string, run: string, isLive: boolean, decoder?: () => Decoder): Log {
  const [log, setLog] = useState<Log & { path?: string }>({});
  useEffect(() => {
    const abort = new AbortController();
    let lines: string[] = [];
    let decode: Decoder | undefined;
    let [isChanged, hasLines] = [true, false];
    const publish = () => {
      if (!isChanged || abort.signal.aborted) return;
      isChanged = false;
      const shown = lines.at(-1) ? lines : lines.slice(0, -1);
      setLog({ path, data: shown.map((line) => plain(line.replace(/\r$/, ""))), warnings: decode?.warnings() });
    };
    const onText = (text: string) => {
      // A keepalive changes nothing.
      if (decode?.isIdle(text)) return;
      append(lines, decode ? decode.text(text) : text);
      isChanged = hasLines = true;
    };
    const timer = setInterval(() => lines.length && publish(), RENDER_MS);
    void (async () => {
      for (let retries = true; retries && !abort.signal.aborted;) {
        [lines, isChanged] = [[], true];
        decode = decoder?.();
        // An empty log sends nothing, so silence counts as empty, unless the log has had lines.
        const silence = setTimeout(() => hasLines || publish(), RETRY_MS);
        try {
          await stream(path, onText, abort.signal);
          publish();
          retries = isLive;
        } catch (thrown) {
          const error = ApiError.from(thrown);
          retries = isTransient(error);
          isChanged = false;
          const kept = (last: typeof log) => (retries && last.path === path ? last.data : undefined);
          if (!abort.signal.aborted) setLog((last) => ({ path, error, data: kept(last) }));
        }
        clearTimeout(silence);
        await sleep(RETRY_MS);
      }
    })();
    return () => {
      abort.abort();
      clearInterval(timer);
    };
  }, [path, run, isLive, decoder]);
  return log.path === path ? log : {};
}

function Lines({ lines, search }: { lines: string[]; search: string }) {
  const element = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (isAtEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [lines, search]);
  const onScroll = ({ currentTarget: log }: { currentTarget: HTMLElement }) => {
    isAtEnd.current = log.scrollHeight - log.scrollTop - log.clientHeight < 24;
  };
  const pattern = new RegExp(search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i");
  const found = search ? lines.filter((line) => pattern.test(line)) : lines;
  const marked = (line: string) => {
    const [at, length] = [line.search(pattern), search.length];
    return [line.slice(0, at), <mark>{line.slice(at, at + length)}</mark>, `${line.slice(at + length)}\n`];
  };
  return (
    <>
      <pre class="log" ref={element} role="group" aria-label="Log" tabIndex={0} onScroll={onScroll}>
        {search ? found.map(marked) : found.join("\n")}
      </pre>
      <p class="muted">
        {search && `${found.length} of `}
        {lines.length >= LINES_MAX ? `the last ${LINES_MAX} lines` : count(lines.length, "line")}
      </p>
    </>
  );
}

function LogView({ log, search }: { log: Log; search: string }) {
  return (
    <>
      {log.data && log.error && <p class="notice warn">Reconnecting to the log: {plain(log.error.message)}</p>}
      {log.warnings?.map((warning) => (
        <p class="notice warn">{plain(warning)}</p>
      ))}
      {log.error?.code === 400 ? (
        <Empty title="The container has no log">{plain(log.error.message)}</Empty>
      ) : (
        <Load remote={log} what="the log">
          {(lines) => (lines.length ? <Lines lines={lines} search={search} /> : <Empty title="The log is empty" />)}
        </Load>
      )}
    </>
  );
}

/** A set of options, and a function that renders the checkbox of one. */
function useToggles<Name extends string>(initial: Record<Name, boolean>) {
  const [options, setOptions] = useState(initial);
  const toggle = (name: Name, label: string) => (
    <label class="row">
      <input
        type="checkbox"
        checked={options[name]}
        onChange={() => setOptions({ ...options, [name]: !options[name] })}
      />
      {label}
    </label>
  );
  return [options, toggle] as const;
}

interface Props {
  /** The pod's API path. */
  pod: string;
  namespace: string;
  name: string;
  container: string;
  restarts: number;
  isRunning: boolean;
}

export function Logs({ pod, namespace, name, container, restarts, isRunning }: Props) {
  const [options, toggle] = useToggles({ follow: true, previous: false, timestamps: false, all: false });
  const [search, setSearch] = useState("");
  const { all, previous, timestamps } = options;
  const follow = options.follow && (all || !previous);

  const path = all
    ? mergedPath({ namespace, pod: name, containers: container }, follow, LINES_MAX)
    : `${pod}/log${query({ follow, previous, timestamps, container, tailLines: LINES_MAX })}`;
  const run = options.follow && !all ? `${restarts} ${isRunning}` : "";
  const decoder = useCallback(() => mergedDecoder({ timestamps, hasPrefix: false }), [timestamps]);
  const log = useLog(path, run, follow && (all || isRunning), all ? decoder : undefined);

  return (
    <>
      <div class="row log-tools">
        <Search label="Search the log" value={search} onInput={setSearch} />
        {toggle("follow", "Follow")}
        {toggle("timestamps", "Timestamps")}
        {toggle("all", "All runs")}
        {restarts > 0 && !all && toggle("previous", "Previous run")}
      </div>
      <LogView log={log} search={search} />
    </>
  );
}

/** All replicas with their earlier runs and replaced pods, in the order of time. */
export function MergedLogs({ selection }: { selection: Selection }) {
  const [{ follow, timestamps }, toggle] = useToggles({ follow: true, timestamps: false });
  const [search, setSearch] = useState("");
  const decoder = useCallback(() => mergedDecoder({ timestamps, hasPrefix: true }), [timestamps]);
  const log = useLog(mergedPath(selection, follow, LINES_MAX), "", follow, decoder);

  return (
    <>
      <div class="row log-tools">
        <Search label="Search the log" value={search} onInput={setSearch} />
        {toggle("follow", "Follow")}
        {toggle("timestamps", "Timestamps")}
      </div>
      <LogView log={log} search={search} />
    </>
  );
}
