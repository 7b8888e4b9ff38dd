//! Asks for confirmation before a command that is hard to undo.

use std::io::Write as _;

#[derive(clap::Args, Debug, Clone, Copy)]
pub struct ConfirmArgs {
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

impl ConfirmArgs {
    /// Fails unless `--yes` was given or the user types `yes`.
    pub fn ask(self) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        print!("Continue? [yes/no] ");
        std::io::stdout().flush()?;
        let mut reply = String::new();
        std::io::stdin().read_line(&mut reply)?;
        anyhow::ensure!(reply.trim() == "yes", "nothing was changed; type yes, or pass --yes in a script");
        Ok(())
    }
}
