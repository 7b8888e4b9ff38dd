//! Times Raft elections on every server, because the winner records one in the timeline only after it has ended.

use parking_lot::Mutex;
use skiff_daemon::tasks::TaskResult;
use skiff_store::Store;
use skiff_timeline::Election;
use std::sync::Arc;

/// The last election that this server won, until it is recorded.
#[derive(Clone, Default)]
pub struct Elections(Arc<Mutex<Option<Election>>>);

impl Elections {
    pub fn take(&self, term: u64) -> Option<Election> {
        self.0.lock().take_if(|election| election.term == term)
    }

    /// Follows the store's leadership.
    pub async fn run(self, store: Store) -> TaskResult {
        let mut leadership = store.leadership();
        let mut former = None;
        let mut current = None;

        loop {
            let state = leadership.borrow_and_update().clone();
            let now_ms = jiff::Timestamp::now().as_millisecond();
            if state.leader.map(|leader| (leader, state.term)) != former {
                current.get_or_insert_with(|| {
                    let former = store.members().into_iter().find(|member| Some(member.id) == former.map(|(id, _)| id));
                    let former_peer = former.as_ref().filter(|member| member.id != store.id());
                    let silence = former_peer.and_then(|member| store.silence(member.id));
                    let heartbeat_ms = silence.map(|silence| now_ms - silence.as_millis() as i64);
                    let former_leader = former.map(|member| member.name);
                    Election { former_leader, heartbeat_ms, vacant_ms: now_ms, ..Election::default() }
                });
            }

            if let Some(leader) = state.leader {
                if let Some(election) = current.take().filter(|_| state.is_leader()) {
                    let won = Election { term: state.term, elected_ms: now_ms, ..election };
                    *self.0.lock() = Some(won);
                }
                former = Some((leader, state.term));
            }

            leadership.changed().await?;
        }
    }
}
