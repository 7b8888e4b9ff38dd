//! `skiff store verify` and `skiff store recover`: offline verification and disaster recovery of a member's data.

use skiff_runtime::data_format;
use std::path::PathBuf;

/// Verify every record in a stopped member's data directory and summarize its state
#[derive(clap::Args)]
pub struct VerifyArgs {
    dir: PathBuf,
}

/// Create a single-member cluster from a stopped member's data after permanent loss of quorum
#[derive(clap::Args)]
pub struct RecoverArgs {
    dir: PathBuf,
    /// New peer address of this member [default: unchanged]
    #[arg(long, value_name = "HOST:PORT")]
    advertise_peer: Option<String>,
    #[command(flatten)]
    confirm: skiff_console::confirm::ConfirmArgs,
}

fn print_report(report: &skiff_store::VerifyReport) {
    println!("cluster    {:x}", report.cluster_id);
    println!("member     {:x}", report.member_id);
    println!("snapshot   at entry {}", report.snapshot_index);
    match report.entries {
        Some((first, last)) => {
            println!("log        entries {first} to {last}; known to be committed to {}", report.committed)
        }
        None => println!("log        no entries after the snapshot"),
    }
    println!("term       {}", report.term);
    println!("revision   {}", report.revision);
    println!("hash       {:08x}", report.hash);
    if report.torn_bytes > 0 {
        println!("torn       {} bytes at the end of the log, from a crash while writing; harmless", report.torn_bytes);
    }
}

pub fn verify(args: &VerifyArgs) -> anyhow::Result<()> {
    data_format::check(&args.dir)?;
    print_report(&skiff_store::verify(&args.dir)?);
    println!("every record is intact");
    Ok(())
}

pub fn recover(args: &RecoverArgs) -> anyhow::Result<()> {
    data_format::check(&args.dir)?;
    let peer_addr = args.advertise_peer.as_deref().map(super::address).transpose()?;
    let plan = skiff_store::recover(&args.dir, peer_addr.as_deref(), false)?;

    print_report(&plan.report);
    println!();
    println!("This will");
    println!("  back up the directory as {}", plan.backup.display());
    println!("  turn {} into a new cluster whose only member is this one", args.dir.display());
    for member in &plan.lost {
        println!(
            "  drop member {:x} {} {}: move its store aside and restart it with --join",
            member.id, member.name, member.peer_addr
        );
    }
    if plan.uncertain_entries > 0 {
        println!("  keep the last {} log entries, which may not have reached a majority", plan.uncertain_entries);
    }
    println!(
        "If another member has a higher term or a longer log, recover from that one instead: compare with `skiff store verify`."
    );

    args.confirm.ask()?;
    let recovery = skiff_store::recover(&args.dir, peer_addr.as_deref(), true)?;
    println!("done; backup of the old directory: {}", recovery.backup.display());
    Ok(())
}
