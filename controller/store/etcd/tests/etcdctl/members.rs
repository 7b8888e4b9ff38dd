//! etcdctl tests of membership changes (add, promote, update, remove) and leader transfer.

use crate::support::{Member, StartOptions, Test, ensure_eq, holds, temp_dir, until};
use anyhow::{Context as _, ensure};
use std::net::TcpListener;

pub const TESTS: &[Test] = &[
    ("members come and go", || Box::pin(members())),
    ("a learner is promoted", || Box::pin(learner())),
    ("the last member stays", || Box::pin(last())),
];

/// Extracts the member id from etcdctl's output.
fn id(output: &str) -> anyhow::Result<String> {
    Ok(output.split_whitespace().nth(1).context("no member id")?.to_owned())
}

async fn members() -> anyhow::Result<()> {
    let dir = temp_dir("etcdctl");
    let one = Member::alone(&dir).await?;
    one.ctl("put before 1").await?;
    // The member is added by address first and started afterwards, as etcd operators do.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    let output = one.ctl(&format!("member add two --peer-urls=http://{addr}")).await?;
    holds(&output, "added to cluster")?;
    let second = id(&output)?;
    holds(&one.ctl("member list").await?, &format!("{second}, unstarted"))?;
    ensure_eq(&one.ctl("put still 1").await?, "OK\n").context("a member that never starts costs no majority")?;
    let begin = StartOptions { join: vec![one.peer.clone()], listener: Some(listener), ..Default::default() };
    let two = Member::start(&dir.path().join("two"), "two", begin).await?;
    ensure!(format!("{:x}", two.store.id()) == second, "it is the member that was added");
    let begin = StartOptions { join: vec![one.peer.clone()], ..Default::default() };
    let three = Member::start(&dir.path().join("three"), "three", begin).await?;
    until("all three vote", || async {
        Ok(three.ctl("member list").await?.matches("started, ").count() == 3
            && !three.ctl("member list").await?.contains("true"))
    })
    .await?;
    ensure_eq(&three.ctl("get before --print-value-only").await?, "1\n")?;
    ensure_eq(&two.ctl("put through two").await?, "OK\n")?;
    ensure_eq(&three.ctl("get through --print-value-only").await?, "two\n")?;
    holds(
        &one.fails(&format!("member add again --peer-urls=http://{addr}")).await?,
        "etcdserver: Peer URLs already exists",
    )?;
    holds(&one.fails("member add bad --peer-urls=http://nowhere").await?, "URL")?;
    // Only the leader accepts a leadership transfer.
    let leader = one.store.leadership().borrow().leader.context("no leader")?;
    let led = [&one, &two, &three].into_iter().find(|m| m.store.id() == leader).context("no leader")?;
    let other = [&one, &two, &three].into_iter().find(|m| m.store.id() != leader).context("no other")?;
    holds(&led.ctl(&format!("move-leader {:x}", other.store.id())).await?, "Leadership transferred")?;
    until("the other leads", || async { Ok(one.store.leadership().borrow().leader == Some(other.store.id())) }).await?;
    // Removes the leader itself.
    let rest: Vec<_> = [&one, &two, &three].into_iter().filter(|m| m.store.id() != other.store.id()).collect();
    holds(&rest[0].ctl(&format!("member remove {:x}", other.store.id())).await?, "removed from cluster")?;
    until("two are left", || async { Ok(rest[1].ctl("member list").await?.lines().count() == 2) }).await?;
    ensure_eq(&rest[1].ctl("put after 1").await?, "OK\n")?;
    holds(&rest[0].fails("member remove 123").await?, "etcdserver: member not found")?;
    for member in [one, two, three] {
        member.stop().await;
    }
    Ok(())
}

async fn learner() -> anyhow::Result<()> {
    let dir = temp_dir("etcdctl");
    let one = Member::alone(&dir).await?;
    one.ctl("put before 1").await?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    let output = one.ctl(&format!("member add two --peer-urls=http://{addr} --learner")).await?;
    let second = id(&output)?;
    holds(
        &one.fails(&format!("member promote {second}")).await?,
        "etcdserver: can only promote a learner member which is in sync with leader",
    )?;
    let begin = StartOptions { join: vec![one.peer.clone()], listener: Some(listener), ..Default::default() };
    let two = Member::start(&dir.path().join("two"), "two", begin).await?;
    ensure_eq(&two.ctl("get before --print-value-only").await?, "1\n")?;
    holds(&one.ctl("member list").await?, ", true")?;
    until("the learner has caught up", || async { Ok(one.ctl(&format!("member promote {second}")).await.is_ok()) })
        .await?;
    ensure!(!one.ctl("member list").await?.contains(", true"));
    holds(&one.fails(&format!("member promote {second}")).await?, "etcdserver: can only promote a learner member")?;
    let output = one.ctl(&format!("member update {second} --peer-urls=http://127.0.0.1:1")).await?;
    holds(&output, "updated in cluster")?;
    holds(&one.ctl("member list").await?, "http://127.0.0.1:1,")?;
    for member in [one, two] {
        member.store.stop().await;
    }
    Ok(())
}

async fn last() -> anyhow::Result<()> {
    let dir = temp_dir("etcdctl");
    let one = Member::alone(&dir).await?;
    let refused = one.fails(&format!("member remove {:x}", one.store.id())).await?;
    holds(&refused, "etcdserver: re-configuration failed due to not enough started members")?;
    one.stop().await;
    Ok(())
}
