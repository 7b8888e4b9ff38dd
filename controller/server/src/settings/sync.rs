//! Writes this server's changed flags to the store, and copies the stored settings to its data directory.

use super::decide::{self, Record};
use super::in_use;
use super::local::LocalCopy;
use crate::config::flags::{REBOOT_WINDOW, SETTINGS, VIRTUAL_IP, Values};
use crate::messaging::events;
use crate::messaging::router::Router;
use crate::state::features::SettingsSync;
use crate::{ServerState, virtual_ip};
use anyhow::Context as _;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_routes::settings::{GET, Settings};
use skiff_store::{Compare, KeyRange, Op, RangeRequest, Revision, Txn};
use std::sync::Arc;
use std::time::Duration;

/// It is outside the API's keys, so older servers ignore it.
const KEY: &str = "/skiff/cluster/settings";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The error for a changed flag that would break the cluster.
#[derive(Debug)]
struct Rejected(String);

impl std::fmt::Display for Rejected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Reads the local replica, without the flags of removed servers.
async fn read(server: &ServerState) -> anyhow::Result<(Record, Revision)> {
    let request = RangeRequest { range: KeyRange::key(KEY), serializable: true, ..Default::default() };
    let Some(stored) = server.store.range(request).await?.kvs.pop() else { return Ok(Default::default()) };
    let mut record: Record = skiff_json::from_slice(&stored.value).context("decoding the cluster's settings")?;

    let members: Vec<_> = server.store.members().iter().map(|member| format!("{:x}", member.id)).collect();
    for entry in record.values_mut() {
        entry.given.retain(|member, _| members.contains(member));
    }
    Ok((record, stored.mod_revision))
}

async fn synchronize(server: &SettingsSync) -> anyhow::Result<LocalCopy> {
    let flags = &server.options.settings.flags;
    let before = LocalCopy::read(&server.options.data_dir)?;
    let mut copy = before.clone().unwrap_or_default();
    copy.member = format!("{:x}", server.store.id());

    let record = loop {
        server.store.barrier().await?;
        let (stored, revision) = read(server).await?;
        let mut merged = decide::merge(&stored, &copy.member, &copy.given, flags);
        check_changes(server, before.as_ref(), &stored, &mut merged).await?;
        if merged == stored {
            break merged;
        }

        let put = Txn::of(Op::put(KEY, skiff_json::to_vec(&merged)?));
        if server.store.txn(Txn { compare: vec![Compare::mod_revision(KEY, revision)], ..put }).await?.succeeded {
            tracing::info!("stored this server's cluster-wide flags");
            break merged;
        }
    };

    // COMPAT(0.2): ranges that were adopted from such a server are not in the store until it is upgraded.
    copy.record.extend(record);
    copy.given.clone_from(&flags.given);
    virtual_ip::setting::apply(&server.credentials, copy.virtual_ip())?;
    let reboot_window = copy.record.get(REBOOT_WINDOW).map(|entry| entry.values.concat());
    server.reboots.window.send_replace(reboot_window.unwrap_or_default());
    if before.as_ref() != Some(&copy) {
        copy.write(&server.files)?;
    }
    Ok(copy)
}

/// Rejects a changed flag that does not fit the cluster. One that the server already had is only left out of `merged`,
/// because the server must keep starting.
async fn check_changes(
    server: &ServerState,
    before: Option<&LocalCopy>,
    stored: &Record,
    merged: &mut Record,
) -> anyhow::Result<()> {
    let flags = &server.options.settings.flags;
    let client = server.client()?;
    let is_learner = server.store.members().iter().any(|member| member.id == server.store.id() && member.learner);

    for setting in SETTINGS {
        let old = stored.get(setting.flag);
        let Some(new) = merged.get(setting.flag).filter(|new| old.is_none_or(|old| old.values != new.values)) else {
            continue;
        };
        let is_edited = before.is_some_and(|before| setting.of(&before.given) != setting.of(&flags.given));
        let known = old.or_else(|| before?.record.get(setting.flag)).map(|entry| entry.values.as_slice());
        if is_learner
            && is_edited
            && flags.given.contains_key(setting.flag)
            && let Some(known) = known.filter(|known| !flags.is_same(setting, known, &new.values))
        {
            let cluster = flags.describe(setting, known);
            anyhow::bail!(Rejected(format!(
                "the cluster has {cluster}, which a joining server cannot change: omit the flag"
            )));
        }

        if setting.flag == VIRTUAL_IP
            && (is_edited || before.is_none())
            && flags.given.contains_key(VIRTUAL_IP)
            && !flags.is_same(setting, known.unwrap_or_default(), &new.values)
        {
            let checked = virtual_ip::setting::check_new(&server.options, Some(server), new.values.concat().parse()?);
            checked.await.map_err(|error| anyhow::anyhow!(Rejected(error.to_string())))?;
        }

        let known = known.or(before.filter(|_| is_edited).map(|before| setting.of(&before.given)));
        let known = known.map(|values| flags.or_default(setting, values).concat());
        let Some(reason) = in_use::objection(&client, setting.flag, known.as_deref(), &new.values.concat()).await?
        else {
            continue;
        };

        let current = known.map(|value| format!(", which has {value}")).unwrap_or_default();
        let message = format!("{} does not fit the cluster{current}: {reason}", flags.describe(setting, &new.values));
        anyhow::ensure!(!is_edited, Rejected(message));

        tracing::warn!("{message}");
        merged.remove(setting.flag);
        merged.extend(old.map(|old| (setting.flag.to_owned(), old.clone())));
    }
    Ok(())
}

/// Synchronizes a starting server. Returns false if it must restart, because the settings changed while it was down.
pub async fn confirm(server: &SettingsSync) -> anyhow::Result<bool> {
    let settings = &server.options.settings;
    match synchronize(server).await {
        Ok(copy) => Ok(decide::agree(&copy.effective(&settings.flags), &settings.running, &settings.flags)),
        Err(error) if error.is::<Rejected>() => Err(error),
        // A full disk must not keep the server from starting.
        Err(error) => {
            tracing::warn!("cannot store the cluster's settings, retrying: {error:#}");
            Ok(true)
        }
    }
}

/// Keeps the local copy current and reports differences, for the life of the process.
pub async fn follow(server: Arc<SettingsSync>) -> TaskResult {
    let mut seen = None;
    loop {
        refresh(&server, &mut seen).await.context("synchronizing the cluster's settings")?;
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
    }
}

async fn refresh(server: &SettingsSync, seen: &mut Option<Record>) -> anyhow::Result<()> {
    let stored = Some(read(server).await?.0);
    if *seen == stored {
        return Ok(());
    }

    let settings = &server.options.settings;
    let copy = synchronize(server).await?;
    let differences = decide::differences(&copy.record, &settings.running, &settings.flags);
    for difference in &differences {
        events::warn(server, "ServerSettingsDiffer", difference).await;
    }
    server.health_inputs.own.settings.send_replace(differences);
    *seen = stored;
    Ok(())
}

async fn current(server: &ServerState) -> anyhow::Result<Record> {
    let mut record = LocalCopy::read(&server.options.data_dir)?.unwrap_or_default().record;
    record.extend(read(server).await?.0);
    Ok(record)
}

/// Returns the settings that a joining server adopts.
pub async fn offer(server: &ServerState) -> anyhow::Result<Values> {
    Ok(decide::cluster_values(&current(server).await?, &server.options.settings.flags))
}

pub(crate) fn routes(router: &mut Router<SettingsSync>) {
    router.json(&GET, async |call| report(&call.server).await);
}

async fn report(server: &ServerState) -> Result<Settings, Status> {
    if !server.finishes_starting().await {
        return Err(Status::service_unavailable("this server is starting; try again"));
    }

    let settings = &server.options.settings;
    let record = current(server).await.map_err(|error| Status::service_unavailable(format!("{error:#}")))?;
    let mut values = settings.flags.defaults.clone();
    values.extend(decide::cluster_values(&record, &settings.flags).into_iter().filter(|(_, list)| !list.is_empty()));
    let problems = decide::differences(&record, &settings.running, &settings.flags);
    Ok(Settings { settings: values, problems })
}
