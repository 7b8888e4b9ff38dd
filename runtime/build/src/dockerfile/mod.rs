//! Dockerfile parser.
//!
//! ```text
//!   lines        directives, comments, continued lines, here-documents
//!   words        flags, quotes, JSON
//!   instruction  the parsed instructions, with variables unexpanded
//! ```

mod duration;
mod instruction;
mod lines;
mod words;

pub use instruction::{Command, Copy, Healthcheck, Instruction, Kind, Run};
pub use lines::HereDocument;
pub use words::split;

use crate::error::{Result, SourceLine};

/// A parsed Dockerfile.
#[derive(Debug, PartialEq, Eq)]
pub struct Dockerfile {
    /// The escape character.
    pub escape: char,
    /// The instructions in file order.
    pub instructions: Vec<Instruction>,
}

impl Dockerfile {
    /// Parses a file. `name` is for errors.
    ///
    /// # Errors
    /// Fails, with the line, if the file is too long, has an unknown encoding or has an invalid instruction.
    pub fn read(name: &str, bytes: &[u8]) -> Result<Dockerfile> {
        let lines = lines::read(name, bytes)?;
        let read = |line| instruction::read(line, lines.escape);
        Ok(Dockerfile { escape: lines.escape, instructions: lines.lines.into_iter().map(read).collect::<Result<_>>()? })
    }

    /// Parses an image's ONBUILD trigger. `place` is the `FROM` that referenced the image.
    pub fn read_trigger(text: &str, place: &SourceLine) -> Result<Vec<Instruction>> {
        let trigger = Dockerfile::read("ONBUILD", text.as_bytes()).map_err(|error| {
            let reason = format!("the image has an invalid ONBUILD trigger: {}", error.message);
            crate::error::Error::new(reason).at(place)
        })?;
        let with_location = |instruction| Instruction { place: place.clone(), ..instruction };
        Ok(trigger.instructions.into_iter().map(with_location).collect())
    }
}
