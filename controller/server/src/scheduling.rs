//! The scheduler's task: it waits for news and for what its [`Placer`] decided to be carried out.
//!
//! Each decision is carried out in a task of its own; while those are under way it decides on, since the scheduler counts as placed what it has decided.

use super::placer::{Outcome, Placer};
use skiff_manager::Leading;
use skiff_view::Changes;
use std::time::Instant;
use tokio::sync::broadcast::{self, error::RecvError, error::TryRecvError};
use tokio::task::JoinSet;

/// Decisions that are carried out at once. The store writes down together what waits for it together, so this many are about as quick as one; more would
/// only wait longer.
const UNDER_WAY_MAX: usize = 256;

/// Runs while this server leads.
pub async fn run(leading: Leading) {
    let mut news = leading.changes.subscribe();
    // The first view that shows all that was written before the term.
    let from = leading.from_revision.max(1);
    if leading.view.revision.clone().wait_for(|r| *r >= from).await.is_err() {
        return;
    }
    let begun = Instant::now();
    let mut placer = Placer::new(leading);
    let mut under_way: JoinSet<Outcome> = JoinSet::new();
    loop {
        drain(&mut news, |changes| placer.note(changes));
        for placing in placer.decide(begun.elapsed(), UNDER_WAY_MAX - under_way.len()) {
            under_way.spawn(placing.carry_out());
        }
        // With all hands full, the next to come back is what is waited for.
        let due = placer.next_due().filter(|_| under_way.len() < UNDER_WAY_MAX);
        tokio::select! {
            news = news.recv() => match news {
                Ok(changes) => placer.note(changes),
                Err(RecvError::Lagged(_)) => placer.note(Changes::Everything),
                Err(RecvError::Closed) => return,
            },
            Some(ended) = under_way.join_next() => {
                let mut ended = Some(ended);
                while let Some(result) = ended {
                    // What panics is caught inside.
                    if let Ok(outcome) = result {
                        placer.learn(outcome, begun.elapsed());
                    }
                    ended = under_way.try_join_next();
                }
            },
            () = sleep_until(due.map(|due| begun + due)) => {}
        }
    }
}

/// Waits for a time, or for ever.
async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}

/// All news that is there. What was missed means that anything may be different.
fn drain(news: &mut broadcast::Receiver<Changes>, mut note: impl FnMut(Changes)) {
    loop {
        match news.try_recv() {
            Ok(changes) => note(changes),
            Err(TryRecvError::Lagged(_)) => note(Changes::Everything),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_view::{Key, Resource, View};

    #[test]
    fn news_that_were_missed_mean_everything() {
        let check = |what: &str, batches: &[Option<usize>], expect: (usize, bool)| {
            let (telling, mut news) = broadcast::channel(2);
            for size in batches {
                let told = size.map_or(Changes::Everything, |size| {
                    let change = View::default()
                        .apply(&Resource::new("", "v1", "pods"), &Key::new("d", "p"), None)
                        .expect("a deletion has no text that could be wrong");
                    Changes::These(vec![change; size].into())
                });
                telling.send(told).expect("somebody listens");
            }
            let (mut batches, mut everything) = (0, false);
            drain(&mut news, |changes| match changes {
                Changes::These(_) => batches += 1,
                Changes::Everything => everything = true,
            });
            assert_eq!((batches, everything), expect, "{what}");
        };
        check("nothing", &[], (0, false));
        check("two batches", &[Some(1), Some(3)], (2, false));
        check("the view began anew", &[Some(1), None], (1, true));
        check("more than are kept", &[Some(1), Some(1), Some(1)], (2, true));
    }
}
