//! Lets a machine join again after an interrupted attempt has left a learner behind. Voters are never replaced.

use crate::error::Error;
use crate::group::membership::MemberChange;
use crate::serving::store::Store;
use crate::types::{Member, MemberId};
use std::time::Duration;

/// A learner that is silent for this long does not run.
const SILENCE: Duration = Duration::from_secs(2);

impl Store {
    /// Returns the learner that was added for this key and has acknowledged nothing, so that it can start without data.
    pub(crate) async fn interrupted_join(&self, key_hash: &str) -> Option<MemberId> {
        let learner = self.members().into_iter().find(|member| member.learner && member.key_hash == key_hash)?;
        let has_data = self.progress().await.iter().any(|progress| progress.id == learner.id && progress.matched > 0);
        (!has_data).then_some(learner.id)
    }

    /// Removes the stopped learners that hold the name or the address of a joining member.
    pub(crate) async fn remove_abandoned(&self, joining: &Member) -> Result<(), Error> {
        let is_in_the_way = |member: &Member| {
            member.learner
                && member.id != joining.id
                && (member.name == joining.name || member.peer_addr == joining.peer_addr)
        };
        if !self.members().iter().any(is_in_the_way) {
            return Ok(());
        }

        // The learner may have only just started or stopped.
        tokio::time::sleep(SILENCE).await;
        for learner in self.members().into_iter().filter(is_in_the_way) {
            if !self.is_recently_active(learner.id, SILENCE) {
                tracing::info!(name = learner.name, "removing a learner whose join was abandoned");
                self.lead_change(MemberChange::Remove(learner.id)).await?;
            }
        }
        Ok(())
    }
}
