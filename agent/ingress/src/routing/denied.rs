//! Matches the URL paths of Ingresses with an access restriction, whether the proxy enforces it or denies the path.
//!
//! Another rule of the host often leads to the same pods, and servers read `//admin`, `/%61dmin` or `/Admin;x` as
//! `/admin`. So a restricted path matches in every such spelling, and only a longer rule overrides it.

use percent_encoding::percent_decode_str;

/// Characters that make a path a regular expression or a glob for other controllers.
const PATTERN_CHARACTERS: [char; 9] = ['(', '[', '{', '*', '+', '?', '|', '$', '\\'];

#[derive(Debug, Clone, PartialEq)]
pub enum DeniedPath {
    /// Every path, whatever other rules there are.
    All,
    Exact(String),
    /// The path and everything below it.
    Below(String),
    /// Every path with this prefix.
    Beginning(String),
}

impl DeniedPath {
    pub fn new(path: &str, path_type: &str) -> DeniedPath {
        if !path.contains(PATTERN_CHARACTERS) {
            return match path_type {
                "Exact" => DeniedPath::Exact(normalize(path)),
                "Prefix" => DeniedPath::Below(normalize(path)),
                _ if path.ends_with('/') => DeniedPath::Below(normalize(path)),
                _ => DeniedPath::Beginning(normalize(path)),
            };
        }
        DeniedPath::of_regex(path)
    }

    /// Every path that a regular expression could match.
    pub fn of_regex(path: &str) -> DeniedPath {
        let is_special = |character: char| character == '.' || PATTERN_CHARACTERS.contains(&character);
        let (literal, rest) = path.split_at(path.find(is_special).unwrap_or(path.len()));
        let mut literal = literal.chars();
        // These make the character before them optional.
        if rest.starts_with(['*', '?', '{']) {
            literal.next_back();
        }
        let has_alternatives = rest.split(['(', ')']).step_by(2).any(|outside| outside.contains('|'));
        DeniedPath::Beginning(if has_alternatives { String::new() } else { normalize(literal.as_str()) })
    }

    /// The normalized text that every matching path begins with.
    pub fn literal(&self) -> &str {
        match self {
            DeniedPath::All => "",
            DeniedPath::Exact(literal) | DeniedPath::Below(literal) | DeniedPath::Beginning(literal) => literal,
        }
    }

    /// Whether it matches a normalized path.
    pub fn matches(&self, path: &str) -> bool {
        path.strip_prefix(self.literal()).is_some_and(|rest| match self {
            DeniedPath::Exact(_) => rest.is_empty(),
            DeniedPath::Below(_) => rest.is_empty() || rest.starts_with('/'),
            DeniedPath::All | DeniedPath::Beginning(_) => true,
        })
    }
}

/// A path as NGINX matches it: decoded, and with repeated slashes merged.
pub fn decoded(path: &str) -> Vec<u8> {
    let mut bytes: Vec<u8> = percent_decode_str(path).collect();
    bytes.dedup_by(|byte, previous| *byte == b'/' && *previous == b'/');
    bytes
}

/// Decoded, in lower case, without parameters and empty segments. The root is empty.
pub fn normalize(path: &str) -> String {
    let decoded = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    let segments = decoded.split(['/', '\\']).filter_map(|segment| segment.split(';').next());
    segments.filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
}
