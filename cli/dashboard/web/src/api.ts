// Requests and streams to the Kubernetes API and to /local/ routes, through the local server.

/** A failed request. `code` is the HTTP status, or 0 if the local server did not respond. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
  ) {
    super(message);
  }

  static from(error: unknown): ApiError {
    return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
  }
}

const secret = () => localStorage.getItem("session") ?? "";

function statusError(text: string, code: number): ApiError {
  try {
    const status = JSON.parse(text) as { code?: number; message?: string };
    return new ApiError(status.code ?? code, status.message ?? text);
  } catch {
    return new ApiError(code, text || `HTTP ${code}`);
  }
}

/** Sends a request and returns a successful response. A body that is not a string is sent as JSON. */
async function request(method: string, path: string, body?: unknown, contentType = "application/json") {
  const response = await fetch(path.startsWith("/local/") ? path : `/k8s${path}`, {
    method,
    headers: { authorization: `Bearer ${secret()}`, "content-type": contentType },
    body: body === undefined || typeof body === "string" ? body : JSON.stringify(body),
  }).catch(() => {
    throw new ApiError(0, "skiff dashboard does not respond");
  });
  if (!response.ok) throw statusError(await response.text(), response.status);
  return response;
}

export async function send<T>(method: string, path: string, body?: unknown, contentType?: string): Promise<T> {
  return (await request(method, path, body, contentType)).json() as Promise<T>;
}

export const get = <T>(path: string) => send<T>("GET", path);

/** Builds a query string with its leading `?`. Empty and false values are omitted, and an array repeats its key. */
export function query(values: Record<string, string | number | boolean | undefined | string[]>): string {
  const pairs = Object.entries(values).flatMap(([key, value]) =>
    [value].flat().flatMap((one) => (one || one === 0 ? [`${key}=${encodeURIComponent(one)}`] : [])),
  );
  return pairs.length ? `?${pairs.join("&")}` : "";
}

/** Opens a WebSocket to a route of the local server. */
export function connect(route: string): WebSocket {
  const opened = new WebSocket(`ws://${location.host}${route}`, ["skiff", `session.${secret()}`]);
  opened.binaryType = "arraybuffer";
  return opened;
}

/** Opens an exec session. Binary messages are v5.channel.k8s.io frames, and a text message is a failure Status. */
export const socket = (path: string) => connect(`/socket${path}`);

/** Passes a response body to `onText` as it arrives, until it ends or `signal` aborts it. */
export function stream(path: string, onText: (text: string) => void, signal: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    if (signal.aborted) return resolve();
    const source = connect(`/stream${path}`);
    const decoder = new TextDecoder();
    const close = () => source.close();
    signal.addEventListener("abort", close);
    source.onmessage = ({ data }: MessageEvent<string | ArrayBuffer>) => {
      if (typeof data === "string") reject(statusError(data, 502));
      else onText(decoder.decode(data, { stream: true }));
    };
    source.onclose = ({ wasClean }) => {
      signal.removeEventListener("abort", close);
      if (wasClean || signal.aborted) resolve();
      else reject(new ApiError(0, "skiff dashboard does not respond"));
    };
  });
}

/** Like `stream`, for a body with one JSON document on each line. */
export async function streamLines(path: string, onLine: (line: string) => void, signal: AbortSignal) {
  let partial = "";
  const onText = (text: string) => {
    const lines = (partial + text).split("\n");
    partial = lines.pop() ?? "";
    lines.filter(Boolean).forEach((line) => onLine(line));
  };
  await stream(path, onText, signal);
  if (!signal.aborted) onText("\n");
}

/** Whether RBAC allows the user an action. */
export async function can(verb: string, group: string, resource: string, namespace = "", subresource = "") {
  const review = await send<{ status: { allowed: boolean } }>(
    "POST",
    "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
    {
      apiVersion: "authorization.k8s.io/v1",
      kind: "SelfSubjectAccessReview",
      spec: { resourceAttributes: { verb, group, resource, namespace, subresource } },
    },
  );
  return review.status.allowed;
}

/** Exchanges a one-time token for the session. A used token leaves the browser's current session in place. */
export async function signIn(token: string) {
  const response = await fetch("/session", { method: "POST", body: token });
  if (response.ok) localStorage.setItem("session", await response.text());
}

export async function isSignedIn(): Promise<boolean> {
  return secret() !== "" && (await fetch("/signed-in", { headers: { authorization: `Bearer ${secret()}` } })).ok;
}
