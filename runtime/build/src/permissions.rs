//! Parsing of `--chown` (resolved with the image's account files) and `--chmod` (octal or symbolic).

/// Resolves `user[:group]` with the contents of passwd(5) and group(5). A bare UID is also the GID; a bare name gets
/// its primary group.
///
/// # Errors
/// Fails if the image has no such name.
pub fn owner(text: &str, passwd: &str, group: &str) -> Result<(u32, u32), String> {
    let (user, group_name) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (text, None),
    };
    let find = |file: &str, name: &str| -> Option<(u32, Option<u32>)> {
        let row =
            file.lines().map(|row| row.split(':').collect::<Vec<_>>()).find(|fields| fields.first() == Some(&name))?;
        Some((row.get(2)?.parse().ok()?, row.get(3).and_then(|field| field.parse().ok())))
    };

    let (uid, primary_gid) = match user.parse::<u32>() {
        Ok(uid) => (uid, uid),
        Err(_) if user.is_empty() => (0, 0),
        Err(_) => {
            let (uid, gid) = find(passwd, user).ok_or_else(|| {
                format!("the image's /etc/passwd has no user {user:?}; use an existing name or a numeric id")
            })?;
            (uid, gid.unwrap_or(uid))
        }
    };

    let gid = match group_name.map(|name| (name, name.parse::<u32>())) {
        None => primary_gid,
        Some((_, Ok(gid))) => gid,
        Some((name, Err(_))) => {
            let (gid, _) = find(group, name).ok_or_else(|| {
                format!("the image's /etc/group has no group {name:?}; use an existing name or a numeric id")
            })?;
            gid
        }
    };

    Ok((uid, gid))
}

/// A change of permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// An absolute mode.
    Bits(u32),
    /// `u=rwX,go=rX`.
    Changes(Vec<Change>),
}

/// One step of a symbolic mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The mask of the affected classes, such as 0o700 for the owner.
    mask: u32,
    /// `+`, `-` or `=`.
    operation: char,
    /// Letters from `rwxXst`, or one of `ugo` to copy its bits.
    letters: String,
}

impl Mode {
    /// Parses `755` or `u=rwX,go=rX`.
    ///
    /// # Errors
    /// Fails on any other syntax.
    pub fn read(text: &str) -> Result<Mode, String> {
        let fail = || format!("--chmod={text} is neither octal digits such as 755 nor changes such as u=rwX,go=rX");
        if text.starts_with(|character: char| character.is_ascii_digit()) {
            return u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o7777).map(Mode::Bits).ok_or_else(fail);
        }

        let mut changes = Vec::new();
        for clause in text.split(',') {
            let end = clause.find(['+', '-', '=']).ok_or_else(fail)?;
            let class_masks = clause[..end].chars().map(class_mask).collect::<Option<Vec<u32>>>().ok_or_else(fail)?;
            let mask = class_masks.into_iter().fold(0, |mask, bits| mask | bits);

            let mut rest = clause[end..].chars().peekable();
            while let Some(operation) = rest.next() {
                let letters: String =
                    std::iter::from_fn(|| rest.next_if(|character| !"+-=".contains(*character))).collect();
                let is_copied = letters.len() == 1 && "ugo".contains(&letters);
                if !is_copied && !letters.chars().all(|character| "rwxXst".contains(character)) {
                    return Err(fail());
                }
                changes.push(Change { mask: if mask == 0 { 0o777 } else { mask }, operation, letters });
            }
        }

        Ok(Mode::Changes(changes))
    }

    /// Returns the new permissions of a file with `mode`.
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        match self {
            Mode::Bits(bits) => *bits,
            Mode::Changes(changes) => changes.iter().fold(mode, |mode, change| change.apply(mode, is_directory)),
        }
    }
}

fn class_mask(class: char) -> Option<u32> {
    match class {
        'u' => Some(0o700),
        'g' => Some(0o070),
        'o' => Some(0o007),
        'a' => Some(0o777),
        _ => None,
    }
}

impl Change {
    fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let for_all_classes = |bits: u32| bits << 6 | bits << 3 | bits;
        let mut bits = 0;
        for letter in self.letters.chars() {
            bits |= match letter {
                'r' => for_all_classes(4) & self.mask,
                'w' => for_all_classes(2) & self.mask,
                'x' => for_all_classes(1) & self.mask,
                'X' if is_directory || mode & 0o111 != 0 => for_all_classes(1) & self.mask,
                's' => {
                    let set_uid = if self.mask & 0o700 != 0 { 0o4000 } else { 0 };
                    let set_gid = if self.mask & 0o070 != 0 { 0o2000 } else { 0 };
                    set_uid | set_gid
                }
                't' => 0o1000,
                'u' => for_all_classes(mode >> 6 & 7) & self.mask,
                'g' => for_all_classes(mode >> 3 & 7) & self.mask,
                'o' => for_all_classes(mode & 7) & self.mask,
                _ => 0,
            };
        }

        match self.operation {
            '+' => mode | bits,
            '-' => mode & !bits,
            _ => mode & !self.mask | bits,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_owners_by_name_or_id() {
        let passwd = "root:x:0:0::/:\nbin:x:2:3::/:\n";
        let group = "root:x:0:\nmygroup:x:50:\n";
        for (text, expected) in [
            ("55:mygroup", Some((55, 50))),
            ("bin", Some((2, 3))),
            ("1", Some((1, 1))),
            ("10:11", Some((10, 11))),
            ("bin:", Some((2, 3))),
            (":mygroup", Some((0, 50))),
            ("nobody", None),
            ("1:none", None),
        ] {
            assert_eq!(owner(text, passwd, group).ok(), expected, "{text}");
        }
    }

    #[test]
    fn applies_octal_and_symbolic_modes() {
        for (text, mode, directory, expected) in [
            ("755", 0o600, false, 0o755),
            ("4755", 0o600, false, 0o4755),
            ("+x", 0o644, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o700, false, 0o755),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("g=u", 0o640, false, 0o660),
            ("a-w+x", 0o666, false, 0o555),
            ("u+s,+t", 0o755, false, 0o5755),
        ] {
            assert_eq!(Mode::read(text).unwrap().apply(mode, directory), expected, "{text} {mode:o}");
        }

        for invalid in ["", "999", "77777", "x", "u=rwz", "z+x", "u"] {
            assert!(Mode::read(invalid).is_err(), "{invalid:?}");
        }
    }
}
