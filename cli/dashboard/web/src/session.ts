// The page's session: signing in, the state of the connection, and the selected namespace.
import { can, connect, isSignedIn, signIn } from "./api";
import { Cell, useCell } from "./cell";

export interface Connection {
  /** `locked` has no session, `stopped` has no local server, and `offline` has no API server that is ready. */
  state: "starting" | "locked" | "stopped" | "offline" | "live";
  server?: string;
  problem?: string;
}

export const connection = new Cell<Connection>({ state: "starting" });
/** The selected namespace: "" for all, and undefined until the user's rights are known. */
export const namespace = new Cell<string | undefined>(undefined);

export const useConnection = () => useCell(connection);
export const useNamespace = () => useCell(namespace) ?? "";

export function selectNamespace(name: string) {
  sessionStorage.setItem("namespace", name);
  namespace.set(name);
}

/** Starts with all namespaces if the user may list their pods, and else with the kubeconfig's. */
async function presetNamespace(own: string) {
  const chosen = sessionStorage.getItem("namespace");
  const seesAll = () => can("list", "", "pods").catch(() => true);
  namespace.set(chosen ?? (own === "default" && (await seesAll()) ? "" : own));
}

async function follow() {
  const retry = () => {
    connection.set({ ...connection.value, state: "stopped" });
    setTimeout(follow, 1000);
  };
  try {
    if (!(await isSignedIn())) return connection.set({ state: "locked" });
  } catch {
    return retry();
  }
  const source = connect("/connection");
  source.onclose = retry;
  source.onmessage = ({ data }: MessageEvent<string>) => {
    const now = JSON.parse(data) as { server: string; namespace: string; problem: string | null };
    connection.set({ state: now.problem ? "offline" : "live", server: now.server, problem: now.problem ?? undefined });
    if (namespace.value === undefined) void presetNamespace(now.namespace);
  };
}

/** Uses the token in the address, if there is one, and removes it from there. */
async function redeemToken(): Promise<boolean> {
  const token = /^#token=(\w+)/.exec(location.hash)?.[1];
  if (!token) return false;
  history.replaceState(null, "", "/");
  await signIn(token).catch(() => undefined);
  return true;
}

export async function startSession() {
  // A link pasted into an open tab changes only the fragment.
  addEventListener("hashchange", async () => (await redeemToken()) && location.reload());
  addEventListener("storage", ({ key }) => key === "session" && connection.value.state === "locked" && follow());
  await redeemToken();
  await follow();
}
