//! Which stages a Dockerfile has, what each is made from, and which ones a target needs: a function of the file and the arguments.

use std::collections::BTreeSet;

use crate::arguments::{Arguments, architecture_of};
use crate::dockerfile::{Dockerfile, Instruction, Kind};
use crate::error::{Error, Result};
use crate::mounts;

/// What a stage begins with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Base {
    /// Nothing.
    Scratch,
    /// An earlier stage.
    Stage(usize),
    /// An image of this name.
    Image(String),
}

/// From one `FROM` to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// By `AS`, in lower case.
    pub name: Option<String>,
    /// What it is made from.
    pub base: Base,
    /// By `--platform`.
    pub architecture: Option<&'static str>,
    /// Its `FROM`.
    pub from: Instruction,
    /// What follows.
    pub instructions: Vec<Instruction>,
}

/// The stages of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// All of them.
    pub stages: Vec<Stage>,
    /// Those that the target needs, in order; the target is the last.
    pub needed: Vec<usize>,
}

impl Plan {
    /// Reads the stages. `arguments` learns what the file says before the first. `target`: a stage's name or number; the last one unless given.
    ///
    /// # Errors
    /// There is no stage, none of that name, or one is made from what cannot be.
    pub fn new(file: Dockerfile, arguments: &mut Arguments, target: Option<&str>) -> Result<Plan> {
        let mut plan = Plan::default();
        for instruction in file.instructions {
            match (&instruction.kind, plan.stages.last_mut()) {
                (Kind::From { image, platform, name }, _) => {
                    let wrong = |why: String| Error::new(why).at(&instruction.place);
                    let base = plan.base(arguments, image).map_err(wrong)?;
                    let architecture = platform.as_ref().map(|text| architecture_of(&arguments.expand(text)?));
                    let architecture = architecture.transpose().map_err(wrong)?;
                    let name = name.clone();
                    plan.stages.push(Stage { name, base, architecture, from: instruction, instructions: Vec::new() });
                }
                (_, Some(stage)) => stage.instructions.push(instruction),
                (_, None) => arguments.declare_global(&instruction)?,
            }
        }
        let last = plan.stages.len().checked_sub(1).ok_or_else(|| {
            Error::new("the Dockerfile has no FROM, which says what the image is made from (FROM scratch for nothing)")
        })?;
        let target = match target {
            None => last,
            Some(name) => plan.find(name, last + 1).ok_or_else(|| plan.no_target(name))?,
        };
        plan.needed = plan.needs(target)?;
        Ok(plan)
    }

    fn base(&self, arguments: &Arguments, image: &str) -> std::result::Result<Base, String> {
        let name = arguments.expand(image)?;
        if name.is_empty() {
            return Err(format!("{image} is empty: its variable needs an ARG with a value before the first FROM"));
        }
        if name == "scratch" {
            return Ok(Base::Scratch);
        }
        // A number names a stage for COPY only.
        let stage = self.stages.iter().rposition(|stage| stage.name.as_deref() == Some(&name.to_ascii_lowercase()));
        Ok(stage.map_or(Base::Image(name), Base::Stage))
    }

    /// A stage before `end`, by its name or its number.
    pub fn find(&self, name: &str, end: usize) -> Option<usize> {
        let lower = name.to_ascii_lowercase();
        let named = self.stages[..end].iter().rposition(|stage| stage.name.as_ref() == Some(&lower));
        named.or_else(|| name.parse().ok().filter(|number| *number < end))
    }

    fn no_target(&self, name: &str) -> Error {
        let names: Vec<&str> = self.stages.iter().filter_map(|stage| stage.name.as_deref()).collect();
        let there = if names.is_empty() {
            "its stages have no names".into()
        } else {
            format!("there are {}", names.join(", "))
        };
        Error::new(format!("the Dockerfile has no stage {name:?} to build; {there}"))
    }

    fn needs(&self, target: usize) -> Result<Vec<usize>> {
        let mut needed = BTreeSet::new();
        let mut open = vec![target];
        while let Some(stage) = open.pop() {
            if !needed.insert(stage) {
                continue;
            }
            if let Base::Stage(base) = &self.stages[stage].base {
                open.push(*base);
            }
            for instruction in &self.stages[stage].instructions {
                for name in sources(instruction) {
                    if name.contains('$') {
                        let why = "variables have no value in from: name a stage of its own, FROM $IMAGE AS NAME, and take from that";
                        return Err(Error::new(why).at(&instruction.place));
                    }
                    open.extend(self.find(name, stage));
                }
            }
        }
        Ok(needed.into_iter().collect())
    }
}

/// Stages and images from which an instruction takes files.
fn sources(instruction: &Instruction) -> Vec<&str> {
    match &instruction.kind {
        Kind::Copy(copy) => copy.from.as_deref().into_iter().collect(),
        Kind::Run(run) => run.mounts.iter().filter_map(|mount| mounts::source(mount)).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn plan(text: &str, target: Option<&str>) -> Result<Plan> {
        let file = Dockerfile::read("f", text.as_bytes())?;
        let mut arguments = Arguments::new(BTreeMap::new(), &crate::arguments::platform(), file.escape);
        Plan::new(file, &mut arguments, target)
    }

    #[test]
    fn only_what_the_target_needs() {
        let file = "ARG v=3\nFROM base:$v AS Build\nRUN make\nFROM build AS test\nRUN check\nFROM scratch AS docs\nCOPY . .\n\
                    FROM scratch\nCOPY --from=build /out /\nRUN --mount=type=bind,from=2,target=/d x\nCOPY --from=other:1 /a /";
        let check = |target: Option<&str>, expect: &[usize]| {
            assert_eq!(plan(file, target).unwrap().needed, expect, "{target:?}")
        };
        check(None, &[0, 2, 3]);
        check(Some("TEST"), &[0, 1]);
        check(Some("build"), &[0]);
        check(Some("2"), &[2]);
        let bases: Vec<_> = plan(file, None).unwrap().stages.into_iter().map(|stage| stage.base).collect();
        assert_eq!(bases, [Base::Image("base:3".into()), Base::Stage(0), Base::Scratch, Base::Scratch]);
    }

    /// A stage cannot take from itself or from a later one: such a name is an image's.
    #[test]
    fn names_lead_back_only() {
        let stages = plan("FROM a AS a\nCOPY --from=b /x /\nFROM b AS b\nCOPY --from=b /x /", Some("a")).unwrap();
        assert_eq!((stages.needed, &stages.stages[1].base), (vec![0], &Base::Image("b".into())));
    }

    #[test]
    fn what_cannot_be_built() {
        let check = |text: &str, target: Option<&str>, expect: &str| {
            let error = plan(text, target).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains(expect), "{text:?}: {error}");
        };
        check("", None, "no FROM");
        check("RUN x\nFROM a", None, "f:1: only ARG may stand before");
        check("FROM $x", None, "f:1: $x is empty");
        check("FROM a AS b", Some("c"), "no stage \"c\" to build; there are b");
        check("FROM --platform=plan9/386 a", None, "not for plan9/386");
        check("FROM a\nCOPY --from=$x /a /", None, "f:2: variables have no value in from");
    }
}
