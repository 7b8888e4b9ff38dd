// An interactive shell in a container, over the exec subresource.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, query, socket } from "../../api";
import { plain } from "../../format";
import { openTerminal, Problem } from "../../ui";

/** The channels of v5.channel.k8s.io. */
const [STDIN, STATUS, RESIZE] = [0, 3, 4];
/** The OSC sequences that set a title, a link and the clipboard. */
const IGNORED_OSC = [0, 1, 2, 8, 52];
/** Output is dropped while the emulator is this far behind. */
const BACKLOG_BYTES_MAX = 4 << 20;
const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];

type Emulator = Awaited<ReturnType<typeof openTerminal>>["terminal"];

/** Connects the emulator to a new shell, and returns the function that disconnects it. */
function attach(terminal: Emulator, path: string, onEnd: (status: ApiError) => void): () => void {
  IGNORED_OSC.forEach((code) => terminal.parser.registerOscHandler(code, () => true));
  const session = socket(path);
  const send = (channel: number, text: string) => {
    if (session.readyState === WebSocket.OPEN)
      session.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  };
  const resize = () => send(RESIZE, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
  let status: { code?: number; message?: string } = { message: "the connection was lost" };
  let backlog = 0;
  terminal.onData((text) => send(STDIN, text));
  terminal.onResize(resize);
  session.onopen = resize;
  session.onmessage = ({ data }: MessageEvent<string | ArrayBuffer>) => {
    if (typeof data === "string") return void (status = JSON.parse(data));
    const frame = new Uint8Array(data);
    if (frame.length < 2) return;
    if (frame[0] === STATUS) return void (status = JSON.parse(new TextDecoder().decode(frame.subarray(1))));
    if (backlog > BACKLOG_BYTES_MAX) return;
    backlog += frame.length;
    terminal.write(frame.subarray(1), () => (backlog -= frame.length));
  };
  session.onclose = () => onEnd(new ApiError(status.code ?? 0, status.message ?? "the shell exited"));
  return () => {
    session.onmessage = session.onclose = null;
    session.close();
  };
}

/** `pod` is the pod's API path. */
export function Terminal({ pod, container }: { pod: string; container: string }) {
  const element = useRef<HTMLDivElement>(null);
  const [round, setRound] = useState(0);
  const [end, setEnd] = useState<ApiError>();
  useEffect(() => {
    if (!element.current) return;
    setEnd(undefined);
    const path = `${pod}/exec${query({ container, stdin: true, stdout: true, tty: true, command: SHELL })}`;
    const opened = openTerminal(element.current).then(({ terminal, dispose }) => {
      terminal.focus();
      return [attach(terminal, path, setEnd), dispose];
    });
    opened.catch((error) => setEnd(ApiError.from(error)));
    return () => void opened.then((steps) => steps.forEach((step) => step())).catch(() => undefined);
  }, [pod, container, round]);
  if (end?.code === 403) return <Problem error={end} what="a terminal in this pod" />;
  return (
    <>
      <div class="terminal-frame">
        <div ref={element} />
      </div>
      <div class="row" role="status">
        {end ? `The session ended: ${plain(end.message)}` : <span class="muted">Shift+Tab leaves the terminal.</span>}
        {end && <button onClick={() => setRound(round + 1)}>Reconnect</button>}
      </div>
    </>
  );
}
