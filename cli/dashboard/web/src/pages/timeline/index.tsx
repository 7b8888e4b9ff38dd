// The Timeline page: the history of failovers, rollouts and leader changes, and one of them in detail.
import { useState } from "preact/hooks";
import { href } from "../../router";
import { useNamespace } from "../../session";
import { Empty, Icon, type IconName, Load, PageHeader } from "../../ui";
import { type History, useHistory } from "./history";
import { IncidentView } from "./incident";
import { type Incident, status, subject, title, took } from "./model";
import "./timeline.css";

const TYPES: Record<Incident["type"], { label: string; icon: IconName }> = {
  failover: { label: "Failovers", icon: "actions" },
  rollout: { label: "Rollouts", icon: "workloads" },
  leader: { label: "Leader changes", icon: "leader" },
};

const TIME = new Intl.DateTimeFormat([], { timeStyle: "medium" });
const DATE = new Intl.DateTimeFormat([], { dateStyle: "short", timeStyle: "short" });

function Entry({ incident, isCurrent }: { incident: Incident; isCurrent: boolean }) {
  const { label, tone } = status(incident);
  const started = new Date(incident.startMs);
  const isToday = started.toDateString() === new Date().toDateString();
  return (
    <li>
      <a href={href("timeline", incident.id)} aria-current={isCurrent} data-type={incident.type}>
        <span class={`tl-icon ${incident.outcome ? "muted" : tone}`}>
          <Icon name={TYPES[incident.type].icon} />
        </span>
        <strong class="clip">{title(incident)}</strong>
        <span>{incident.outcome ? took(incident) : label}</span>
        <small class="clip">{subject(incident)}</small>
        <small>{(isToday ? TIME : DATE).format(started)}</small>
      </a>
    </li>
  );
}

function Incidents({ report, id }: { report: History; id?: string }) {
  const [type, setType] = useState("");
  const incidents = report.incidents.filter((one) => !type || one.type === type);
  const current = id ? report.incidents.find((one) => one.id === id) : incidents.at(0);
  return (
    <div class="tl">
      {current ? (
        <IncidentView
          key={current.id}
          incident={current}
          aheadMs={report.aheadMs}
          hasTrafficAccess={report.hasTrafficAccess}
        />
      ) : (
        <div class="card">
          <Empty
            title={id ? "This incident is not in the history" : "Nothing of this type is recorded"}
            icon="timeline"
          >
            {id && "It belongs to another namespace, or newer incidents have replaced it."}
          </Empty>
        </div>
      )}
      <section class="card tl-history" aria-label="History">
        <div class="card-header">
          <h2>History</h2>
          <select aria-label="Type" value={type} onChange={(event) => setType(event.currentTarget.value)}>
            <option value="">All</option>
            {Object.entries(TYPES).map(([value, { label }]) => (
              <option value={value}>{label}</option>
            ))}
          </select>
        </div>
        <ol>
          {incidents.map((one) => (
            <Entry key={one.id} incident={one} isCurrent={one === current} />
          ))}
        </ol>
      </section>
    </div>
  );
}

function Page({ namespace, id }: { namespace: string; id?: string }) {
  const history = useHistory(namespace);
  return (
    <>
      <PageHeader title="Timeline">
        {id ? (
          <a class="button" href={href("timeline")}>
            Follow the newest
          </a>
        ) : (
          <span class="muted">Following the newest incident</span>
        )}
      </PageHeader>
      <Load remote={history} what="the timeline">
        {(report) =>
          report.incidents.length ? (
            <Incidents report={report} id={id} />
          ) : (
            <div class="card">
              <Empty title="Nothing has happened yet" icon="timeline">
                Failovers, rollouts and leader changes appear here as they happen. To see one, run{" "}
                <code>skiff drill node NAME</code>.
              </Empty>
            </div>
          )
        }
      </Load>
    </>
  );
}

export function Timeline({ path }: { path: string[] }) {
  const namespace = useNamespace();
  return <Page key={namespace} namespace={namespace} id={path.at(0)} />;
}
