// The servers, with the Raft leader, the term and each member's lag.
import { plain } from "../../format";
import { usePoll } from "../../store";
import { Badge, Icon, Load } from "../../ui";

interface Server {
  name: string;
  address: string;
  role: "leader" | "voter" | "learner";
  up: boolean;
  /** The number of log entries that the member is behind, if it is known. */
  lag: number | null;
}

function ServerCard({ name, address, role, up, lag }: Server) {
  const isLeader = up && role === "leader";
  return (
    <li class={`card server${up ? "" : " lost"}${isLeader ? " leader" : ""}`} data-server={name}>
      <Icon name={isLeader ? "leader" : "server"} />
      <div class="clip">
        <h3 class="clip">{plain(name)}</h3>
        <p class="muted small clip">
          {address}
          {up && lag !== null && ` · lag ${lag}`}
        </p>
      </div>
      {!up && <Badge tone="bad">Down</Badge>}
      {up && <span class={isLeader ? "tag" : "muted small"}>{ROLES[role]}</span>}
    </li>
  );
}

const ROLES = { leader: "Leader", voter: "Follower", learner: "Learner" };

export function Servers() {
  const remote = usePoll<{ term: number | null; servers: Server[] }>("/local/servers", 500);
  const { term, servers = [] } = remote.data ?? {};
  const hasLeader = servers.some(({ up, role }) => up && role === "leader");
  return (
    <section class="map-section" aria-label="Servers">
      <div class="row">
        <h2>Servers</h2>
        {remote.data && (
          <span class="muted">
            {servers.filter(({ up }) => up).length} of {servers.length} up{term ? ` · Raft term ${term}` : ""}
          </span>
        )}
        {remote.data && !hasLeader && <Badge tone="warn">No leader</Badge>}
        {remote.error?.code === 403 && <span class="muted">You do not have access to the servers.</span>}
      </div>
      {remote.error?.code !== 403 && (
        <Load remote={remote} what="the servers">
          {() => (
            <ul class="map-grid">
              {servers.map((server) => (
                <ServerCard key={server.name} {...server} />
              ))}
            </ul>
          )}
        </Load>
      )}
    </section>
  );
}
