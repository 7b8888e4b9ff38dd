//! Parses flags that follow the image, as in `skiff run IMAGE -e A=1`.
//!
//! As in Docker, the words after the image belong to the container. Without an entrypoint, however, the first of them
//! would be the program, and no program's name starts with a hyphen. Only then are they flags of `skiff run`.

use super::options::RunArgs;
use clap::Parser as _;
use std::ffi::OsString;
use std::path::PathBuf;

/// The command line, with the flags from both sides of the image.
#[derive(clap::Parser)]
#[command(name = "skiff run", no_binary_name = true, disable_help_flag = true)]
pub struct LateFlags {
    /// Directory for images and containers, shared with `skiff build`
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub args: RunArgs,
}

/// Parses `line`, which produced `args`, again. Returns `None` unless the word after the image looks like a flag.
pub fn parse(line: &[OsString], args: &RunArgs) -> Option<Result<LateFlags, clap::Error>> {
    let (image, after) = args.words.split_first()?;
    after.first().filter(|word| word.starts_with('-') && !matches!(word.as_str(), "-" | "--"))?;

    let start = line.windows(2).position(|pair| pair[0] != "--data-dir" && pair[1] == "run")? + 2;
    let before = line.get(start..line.len().checked_sub(args.words.len())?)?;

    // With the image at the end, the parser finds where the flags stop and the command starts.
    let reordered = before.iter().cloned().chain(after.iter().chain([image]).map(OsString::from));
    Some(LateFlags::try_parse_from(reordered).map(|mut late| {
        late.args.words.rotate_right(1);
        late
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_end_at_the_command() {
        for (flags, expect) in [
            ("web -e A=1", "A=1 | web"),
            ("-e A=1 web --rm -e B=2 sh -e C", "A=1 B=2 | web sh -e C"),
            ("web -e A=1 -- env", "A=1 | web env"),
            ("web sh -e A=1", "unchanged"),
            ("web -- -e", "unchanged"),
            ("web -e", "error"),
            ("web --unknown", "error"),
        ] {
            let args = LateFlags::parse_from(flags.split(' ')).args;
            let line: Vec<_> =
                format!("skiff container --data-dir run run {flags}").split(' ').map(OsString::from).collect();
            let parsed = match parse(&line, &args) {
                Some(Ok(late)) => format!("{} | {}", late.args.env.join(" "), late.args.words.join(" ")),
                Some(Err(_)) => "error".into(),
                None => "unchanged".into(),
            };
            assert_eq!(parsed, expect, "{flags}");
        }
    }
}
