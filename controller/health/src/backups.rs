//! Problems of backups: failing, overdue, damaged, only on the machine that has the data, or lacking some data.
//!
//! Data that a schedule covers is judged by that schedule's attempts and not by the age of its copy, so the time for
//! which a cluster was off raises no problem.

use jiff::{SignedDuration, Timestamp};
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_routes::backup::{ClusterStatus, DataItem, Failure, GoodCopy, IMAGES, OBJECTS, REPLACE_NODE, ServerStatus};
use std::collections::BTreeSet;

/// New data that no schedule covers needs a person only after this time.
const NEW_FOR: SignedDuration = SignedDuration::from_hours(1);
/// A weekly manual backup may be a day late.
const MANUAL_AGE_MAX: SignedDuration = SignedDuration::from_hours(8 * 24);
/// A damaged backup may be held forever, and nobody may be able to repair it.
const LOSS_REPORTED_FOR: SignedDuration = SignedDuration::from_hours(7 * 24);
const LOSSES_LISTED_MAX: usize = 5;
const ADD_VOLUMES: &str = "run `skiff install server --backup-incremental`";
const ADD_BUCKET: &str = "copy backups to a bucket with `skiff install server --backup-s3 URL --backup-recipient KEY`";

/// `status.now` is the current time.
pub fn problems(status: &ClusterStatus) -> Vec<Problem> {
    let of_servers =
        status.servers.iter().filter_map(|server| server_problem(status, server).or_else(|| image_problem(server)));
    let wanted = status.data.iter().filter(|item| !item.is_excluded && !item.is_ephemeral);
    let nodes_with_data: BTreeSet<_> = wanted.clone().map(|item| item.node.as_str()).collect();
    let damaged = status.servers.iter().filter_map(|server| loss_problem(status, server));
    of_servers
        .chain(damaged)
        .chain(object_problem(status))
        .chain(wanted.filter_map(|item| data_problem(status, item, &nodes_with_data)))
        .collect()
}

/// The backups of a server, or those of the cluster for an empty name.
fn backups(server: &str) -> Subject {
    Subject::new(SubjectKind::Backups, "", server)
}

fn server_problem(status: &ClusterStatus, server: &ServerStatus) -> Option<Problem> {
    let name = &server.server;
    // COMPAT(0.3): those servers have one error for themselves and their volumes.
    let legacy = server.error.clone().filter(|_| server.scope.is_none());
    let legacy = legacy.map(|message| Failure::after(None, server.last.unwrap_or(status.now), message));

    if let Some(failure) = server.failure.clone().or(legacy) {
        let summary = format!("the backups of server {name} fail");
        let next_step = format!("fix the cause, and check the result with `skiff backup create` on {name}");
        let problem =
            Problem::new(Kind::BackupFailing, backups(name), Severity::Warning, failure.since, summary, next_step);
        let action = Some("keeps trying, and keeps the last good copies".into());
        return Some(Problem { action, ..problem.with_evidence([failure.message]) });
    }

    let deadline = server.deadline.filter(|_| server.is_overdue(status.now))?;
    let summary = format!("the scheduled backup of server {name} is overdue");
    let next_step = format!("check that {name} is running, and read its log");
    let problem = Problem::new(Kind::BackupOverdue, backups(name), Severity::Warning, deadline, summary, next_step);
    let last = server.last.map(|last| format!("its last scheduled backup was at {last:.0}"));
    Some(Problem { cause: Some(Subject::machine(name)), ..problem.with_evidence(last) })
}

fn loss_problem(status: &ClusterStatus, server: &ServerStatus) -> Option<Problem> {
    let recent = server.losses.iter().filter(|loss| status.now.duration_since(loss.found) < LOSS_REPORTED_FOR);
    let since = recent.clone().map(|loss| loss.found).min()?;
    let evidence = recent.take(LOSSES_LISTED_MAX).map(|loss| {
        let newest = loss.backups.last().map_or("", String::as_str);
        let others = match loss.backups.len() {
            0 | 1 => String::new(),
            count => format!(" and {} earlier", count - 1),
        };
        format!("files that {newest}{others} need for {} are lost or damaged in {}", loss.content, loss.place)
    });

    let name = &server.server;
    let summary = format!("some backups of server {name} have lost data");
    let next_step = "find what deletes or changes files there, such as a bucket's lifecycle rule or a failing disk; \
                     `skiff backup list` names the backups. If you can put the files back, run `skiff backup create` \
                     afterwards. This warning ends when those backups expire, or after 7 days";
    let problem = Problem::new(Kind::BackupDamaged, backups(name), Severity::Warning, since, summary, next_step);
    Some(problem.with_evidence(evidence))
}

fn image_problem(server: &ServerStatus) -> Option<Problem> {
    let failure = server.failed_copies.get(IMAGES)?;
    let name = &server.server;

    let summary = format!("the newest backup of server {name} lacks the registry's images");
    let next_step = format!("fix the cause and run `skiff backup create` on {name}, or set --backup-no-images");
    let problem = Problem::new(Kind::NotBackedUp, backups(name), Severity::Warning, failure.since, summary, next_step);
    Some(problem.with_evidence([failure.message.clone()]))
}

fn object_problem(status: &ClusterStatus) -> Option<Problem> {
    let mut exports = status.exports.0.get(OBJECTS).into_iter().flatten().filter(|copy| is_recent(status, copy));
    let is_on_a_server =
        |copy: &GoodCopy| status.servers.iter().any(|known| copy.machine.as_ref() == Some(&known.server));
    if status.are_objects_excluded || exports.any(|copy| !is_on_a_server(copy)) {
        return None;
    }

    if status.servers.len() == status.server_count && !status.servers.iter().any(ServerStatus::is_scheduled) {
        let summary = "no server takes scheduled backups";
        let next_step = "run `skiff install server --backup-interval 6h`";
        return Some(Problem::new(Kind::NotBackedUp, backups(""), Severity::Notice, status.now, summary, next_step));
    }

    let [server] = &status.servers[..] else { return None };
    let is_alone = status.server_count == 1 && !server.schedule()?.is_remote && server.last.is_some();
    let since = server.files.iter().map(|file| file.modified).min().filter(|_| is_alone)?;

    let summary = format!("the cluster's backups are only on {}, its only server", server.server);
    let next_step =
        format!("{ADD_BUCKET}. To accept the risk: kubectl annotate namespace kube-system skiff.dev/no-backup=true");
    Some(Problem::new(Kind::BackupOnSameMachine, backups(""), Severity::Warning, since, summary, next_step))
}

fn is_recent(status: &ClusterStatus, copy: &GoodCopy) -> bool {
    status.now.duration_since(copy.time) <= MANUAL_AGE_MAX
}

/// One volume or folder, with the backups that concern it.
struct Data<'a> {
    status: &'a ClusterStatus,
    item: &'a DataItem,
    nodes_with_data: &'a BTreeSet<&'a str>,
    copies: Vec<GoodCopy>,
    /// The servers whose scheduled backups include it.
    servers: Vec<&'a ServerStatus>,
}

fn data_problem(status: &ClusterStatus, item: &DataItem, nodes_with_data: &BTreeSet<&str>) -> Option<Problem> {
    let mut copies: Vec<_> = status.exports.0.get(&item.id).cloned().unwrap_or_default();
    let mut servers = Vec::new();
    for server in &status.servers {
        // COMPAT(0.3): those servers report neither where their copies are nor what they take.
        let legacy = server.good_copies.get(&item.id).filter(|_| server.scope.is_none());
        copies.extend(legacy.map(|time| GoodCopy { time: *time, machine: None }));
        copies.extend(server.copies.0.get(&item.id).cloned().unwrap_or_default());

        let has_volumes = server.schedule().is_some_and(|scope| scope.has_volumes);
        servers.extend((has_volumes || legacy.is_some()).then_some(server));
    }

    let data = Data { status, item, nodes_with_data, copies, servers };
    data.without_node()
        .or_else(|| data.unsupported())
        .or_else(|| data.failing())
        .or_else(|| data.without_copy())
        .or_else(|| data.old())
        .or_else(|| data.on_same_machine())
}

impl Data<'_> {
    fn newest(&self) -> Option<Timestamp> {
        self.copies.iter().map(|copy| copy.time).max()
    }

    /// A warning whose cause is the cluster's backup settings.
    fn problem(&self, kind: Kind, since: Timestamp, predicate: &str, fix: &str) -> Problem {
        let DataItem { namespace, name, node, .. } = self.item;
        let (subject, noun, opt_out) = if self.item.is_folder {
            (
                SubjectKind::Folder,
                "folder",
                "delete it, or give its pods the annotation skiff.dev/no-backup: \"true\"".into(),
            )
        } else {
            (
                SubjectKind::Volume,
                "volume",
                format!("kubectl -n {namespace} annotate pvc {name} skiff.dev/no-backup=true"),
            )
        };

        // A global service has the same path on each node.
        let name = if self.item.is_folder { format!("{node}:{name}") } else { name.clone() };
        let summary = format!("the {noun} {} {predicate}", self.item);
        let next_step = format!("{fix}. If it needs no backup: {opt_out}");
        let problem =
            Problem::new(kind, Subject::new(subject, namespace, &name), Severity::Warning, since, summary, next_step);

        let newest = self.newest().map(|time| format!("its newest good copy is from {time:.0}"));
        Problem { cause: Some(backups("")), ..problem.with_evidence(newest) }
    }

    /// Names a server that does not have the data, and the same one for as much data as possible.
    fn add_volumes(&self) -> String {
        let others = self.status.servers.iter().map(|known| &known.server).filter(|name| **name != self.item.node);
        let emptiest = others.min_by_key(|name| self.nodes_with_data.contains(name.as_str()));
        format!("{ADD_VOLUMES} on {}", emptiest.map_or("one server", String::as_str))
    }

    fn unprotected(&self, fix: &str) -> Problem {
        let is_new = self.status.now.duration_since(self.item.since) < NEW_FOR;
        let severity = if is_new { Severity::Notice } else { Severity::Warning };
        Problem { severity, ..self.problem(Kind::NotBackedUp, self.item.since, "is in no backup", fix) }
    }

    fn without_node(&self) -> Option<Problem> {
        let since = self.newest().unwrap_or(self.item.since);
        let predicate = "is in no new backup, because its Node is deleted";
        let problem = || Problem { cause: None, ..self.problem(Kind::NotBackedUp, since, predicate, REPLACE_NODE) };
        self.item.is_node_deleted.then(problem)
    }

    fn unsupported(&self) -> Option<Problem> {
        let reason = self.item.unsupported.as_ref()?;
        let fix =
            "move the data to a local-path volume, or back it up with another tool and mark it as needing no backup";
        Some(self.unprotected(fix).with_evidence([format!("Skiff cannot copy it: {reason}")]))
    }

    fn failing(&self) -> Option<Problem> {
        let failures =
            self.status.servers.iter().filter_map(|server| Some((server, server.failed_copies.get(&self.item.id)?)));
        let (server, failure) = failures.max_by_key(|(_, failure)| failure.latest)?;
        if self.newest() > Some(failure.latest) {
            return None;
        }

        let fix = format!("fix the cause, and run `skiff backup create` on {}", server.server);
        let problem = self.problem(Kind::BackupFailing, failure.since, "has no good copy in the newest backup", &fix);
        if server.failure.is_some() {
            // The reason names the bucket, which is not the tenant's to know.
            let reason = format!("the backups of server {} fail", server.server);
            return Some(Problem { cause: Some(backups(&server.server)), ..problem.with_evidence([reason]) });
        }

        let is_shared = server.failed_copies.values().filter(|other| other.message == failure.message).count() > 1;
        let cause = if self.item.is_node_down {
            Some(Subject::machine(&self.item.node))
        } else {
            is_shared.then(|| backups(&server.server))
        };
        Some(Problem { cause, ..problem.with_evidence([failure.message.clone()]) })
    }

    fn without_copy(&self) -> Option<Problem> {
        if !self.copies.is_empty() {
            return None;
        }
        if self.servers.is_empty() {
            let evidence = "no scheduled backup includes volumes and folders".to_owned();
            return Some(self.unprotected(&self.add_volumes()).with_evidence([evidence]));
        }

        let faults: Option<Vec<_>> = self.servers.iter().map(|server| server_problem(self.status, server)).collect();
        Some(match faults.as_deref() {
            Some([fault, ..]) => {
                let problem = self.problem(Kind::NotBackedUp, self.item.since, "is in no backup", &fault.next_step);
                Problem { cause: Some(fault.incident().clone()), ..problem.with_evidence([fault.summary.clone()]) }
            }
            _ => {
                let fix = "wait for the next scheduled backup, or run `skiff backup create`";
                let problem = self.problem(Kind::NotBackedUp, self.item.since, "awaits its first backup", fix);
                Problem { severity: Severity::Notice, cause: None, ..problem }
            }
        })
    }

    fn old(&self) -> Option<Problem> {
        let newest = self.newest().filter(|_| self.servers.is_empty())?;
        let due = newest.checked_add(MANUAL_AGE_MAX).ok().filter(|due| *due < self.status.now)?;
        Some(self.problem(Kind::BackupOverdue, due, "has had no backup for over a week", &self.add_volumes()))
    }

    fn on_same_machine(&self) -> Option<Problem> {
        let node = &self.item.node;
        let is_copy_away = |copy: &GoodCopy| copy.machine.as_ref() != Some(node) && is_recent(self.status, copy);
        let is_server_away =
            |server: &&ServerStatus| server.server != *node || server.scope.is_none_or(|scope| scope.is_remote);
        if self.copies.iter().any(is_copy_away) || self.servers.iter().any(is_server_away) {
            return None;
        }

        let predicate = format!("is backed up only on {node}, the machine that has it");
        Some(self.problem(Kind::BackupOnSameMachine, self.item.since, &predicate, ADD_BUCKET))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_routes::backup::Stored;
    use skiff_routes::backup::{Loss, Scope};

    fn hours_ago(hours: i64) -> Timestamp {
        Timestamp::from_second((1000 - hours) * 3600).unwrap()
    }

    /// The server `s1` with a bucket and incremental backups, and a volume on it, changed by each word.
    fn cluster(words: &str) -> ClusterStatus {
        let mut scope = Scope { interval_seconds: 21_600, has_volumes: true, has_images: true, is_remote: true };
        let file = Stored { location: "/b".into(), server: None, bytes: 1, modified: hours_ago(3) };
        let mut server =
            ServerStatus { server: "s1".into(), last: Some(hours_ago(3)), files: vec![file], ..Default::default() };
        let mut item = DataItem {
            id: "v".into(),
            namespace: "shop".into(),
            name: "db".into(),
            node: "s1".into(),
            ..Default::default()
        };
        let mut status = ClusterStatus { now: hours_ago(0), server_count: 1, ..Default::default() };
        let failure = || Failure::after(None, hours_ago(2), "no".into());
        let copy = |hours, machine: &str| GoodCopy { time: hours_ago(hours), machine: Some(machine.into()) };

        for word in words.split_whitespace() {
            match word {
                "no-volumes" => scope.has_volumes = false,
                "no-bucket" => scope.is_remote = false,
                "disabled" => scope.interval_seconds = 0,
                "three-servers" => status.server_count = 3,
                "accepted" => status.are_objects_excluded = true,
                "failing" => server.failure = Some(failure()),
                "lost" => server.losses.push(Loss { found: hours_ago(1), ..Loss::default() }),
                "lost-long-ago" => server.losses.push(Loss { found: hours_ago(200), ..Loss::default() }),
                "overdue" => server.deadline = Some(hours_ago(1)),
                "images-failed" => drop(server.failed_copies.insert(IMAGES.into(), failure())),
                "copy-failed" => drop(server.failed_copies.insert("v".into(), failure())),
                "other-failed" => drop(server.failed_copies.insert("w".into(), failure())),
                "copied" => server.copies.add("v", copy(3, "s1")),
                "copied-long-ago" => server.copies.add("v", copy(500, "s1")),
                "exported" => ["v", OBJECTS].iter().for_each(|name| status.exports.add(name, copy(1, "laptop"))),
                "new" => item.since = hours_ago(0),
                "folder" => item.is_folder = true,
                "on-agent" => item.node = "a1".into(),
                "node-down" => item.is_node_down = true,
                "node-deleted" => item.is_node_deleted = true,
                "excluded" => item.is_excluded = true,
                "nfs" => item.unsupported = Some("NFS".into()),
                other => panic!("{other}"),
            }
        }

        status.servers = vec![ServerStatus { scope: Some(scope), ..server }];
        ClusterStatus { data: vec![item], ..status }
    }

    #[test]
    fn each_state_of_backups_has_its_problems() {
        for (words, expected) in [
            ("copied", ""),
            ("copied-long-ago", ""),
            ("", "Notice NotBackedUp Volume shop/db"),
            ("no-volumes", "Warning NotBackedUp Volume shop/db < Backups"),
            ("no-volumes folder", "Warning NotBackedUp Folder shop/s1:db < Backups"),
            ("no-volumes new", "Notice NotBackedUp Volume shop/db < Backups"),
            ("no-volumes excluded", ""),
            ("no-volumes exported", ""),
            ("no-volumes copied-long-ago", "Warning BackupOverdue Volume shop/db < Backups"),
            ("nfs", "Warning NotBackedUp Volume shop/db < Backups"),
            ("nfs excluded", ""),
            ("copied failing", "Warning BackupFailing Backups s1"),
            ("copied lost", "Warning BackupDamaged Backups s1"),
            ("copied lost-long-ago", ""),
            ("copied overdue", "Warning BackupOverdue Backups s1 < Machine s1"),
            ("copied images-failed", "Warning NotBackedUp Backups s1"),
            ("failing", "Warning BackupFailing Backups s1; Warning NotBackedUp Volume shop/db < Backups s1"),
            ("copied copy-failed", "Warning BackupFailing Volume shop/db"),
            ("copy-failed other-failed", "Warning BackupFailing Volume shop/db < Backups s1"),
            ("copy-failed on-agent node-down", "Warning BackupFailing Volume shop/db < Machine a1"),
            ("copied folder on-agent node-down node-deleted", "Warning NotBackedUp Folder shop/a1:db"),
            ("copy-failed exported", ""),
            ("copied no-bucket on-agent", "Warning BackupOnSameMachine Backups"),
            ("copied no-bucket three-servers", "Warning BackupOnSameMachine Volume shop/db < Backups"),
            ("copied no-bucket exported", ""),
            ("no-bucket accepted excluded", ""),
            ("disabled excluded", "Notice NotBackedUp Backups"),
        ] {
            let describe = |Problem { severity, kind, subject, cause, .. }| {
                format!("{severity:?} {kind:?} {subject}{}", cause.map_or(String::new(), |cause| format!(" < {cause}")))
            };
            let found: Vec<_> = problems(&cluster(words)).into_iter().map(describe).collect();
            assert_eq!(found.join("; "), expected, "{words}");
        }
    }
}
