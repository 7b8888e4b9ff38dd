// A container's log, with follow and search. Only the newest lines are held, and escapes are shown as text.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, query, stream } from "../../api";
import { count, plain } from "../../format";
import { isTransient, type Remote, sleep } from "../../store";
import { Empty, Load, Search } from "../../ui";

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

/** Streams a log from its tail. A new `run` or a broken stream starts over, so no line is lost or repeated. */
function useLog(path: string, run: string, isLive: boolean): Remote<string[]> {
  const [log, setLog] = useState<Remote<string[]> & { path?: string }>({});
  useEffect(() => {
    const abort = new AbortController();
    let lines: string[] = [];
    let [isChanged, hasLines] = [true, false];
    const publish = () => {
      if (!isChanged || abort.signal.aborted) return;
      isChanged = false;
      const shown = lines.at(-1) ? lines : lines.slice(0, -1);
      setLog({ path, data: shown.map((line) => plain(line.replace(/\r$/, ""))) });
    };
    const onText = (text: string) => {
      append(lines, text);
      isChanged = hasLines = true;
    };
    const timer = setInterval(() => lines.length && publish(), RENDER_MS);
    void (async () => {
      for (let retries = true; retries && !abort.signal.aborted;) {
        [lines, isChanged] = [[], true];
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
  }, [path, run, isLive]);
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

interface Props {
  /** The pod's API path. */
  pod: string;
  container: string;
  restarts: number;
  isRunning: boolean;
}

export function Logs({ pod, container, restarts, isRunning }: Props) {
  const [options, setOptions] = useState({ follow: true, previous: false, timestamps: false });
  const [search, setSearch] = useState("");
  const follow = options.follow && !options.previous;
  const path = `${pod}/log${query({ ...options, follow, container, tailLines: LINES_MAX })}`;
  const log = useLog(path, options.follow ? `${restarts} ${isRunning}` : "", follow && isRunning);
  const toggle = (name: keyof typeof options, label: string) => (
    <label class="row">
      <input
        type="checkbox"
        checked={options[name]}
        onChange={() => setOptions({ ...options, [name]: !options[name] })}
      />
      {label}
    </label>
  );
  return (
    <>
      <div class="row log-tools">
        <Search label="Search the log" value={search} onInput={setSearch} />
        {toggle("follow", "Follow")}
        {toggle("timestamps", "Timestamps")}
        {restarts > 0 && toggle("previous", "Previous run")}
      </div>
      {log.data && log.error && <p class="notice warn">Reconnecting to the log: {plain(log.error.message)}</p>}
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
