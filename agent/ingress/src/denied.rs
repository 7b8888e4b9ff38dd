//! Matches the URL paths that the proxy blocks because their Ingress requests an access restriction that Skiff does not
//! enforce.
//!
//! Another rule of the host often leads to the same pods, and servers read `//admin`, `/%61dmin` or `/Admin;x` as
//! `/admin`. So a denied path matches in every such spelling, and only a longer rule overrides it.

use percent_encoding::percent_decode_str;

/// Characters that make a path a regular expression or a glob for other controllers.
const PATTERN: [char; 9] = ['(', '[', '{', '*', '+', '?', '|', '$', '\\'];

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
        if !path.contains(PATTERN) {
            return match path_type {
                "Exact" => DeniedPath::Exact(normalize(path)),
                "Prefix" => DeniedPath::Below(normalize(path)),
                _ if path.ends_with('/') => DeniedPath::Below(normalize(path)),
                _ => DeniedPath::Beginning(normalize(path)),
            };
        }
        let (literal, rest) = path.split_at(path.find(|c| c == '.' || PATTERN.contains(&c)).unwrap_or_default());
        let mut literal = literal.chars();
        // These make the character before them optional.
        if rest.starts_with(['*', '?', '{']) {
            literal.next_back();
        }
        let has_alternatives = rest.split(['(', ')']).step_by(2).any(|outside| outside.contains('|'));
        DeniedPath::Beginning(if has_alternatives { String::new() } else { normalize(literal.as_str()) })
    }

    /// Whether it denies a normalized path, for which the best served rule is `served`.
    pub fn denies(&self, path: &str, served: &str) -> bool {
        let (own, matches) = match self {
            DeniedPath::All => return true,
            DeniedPath::Exact(own) => (own, own == path),
            DeniedPath::Below(own) => {
                (own, path.strip_prefix(own).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
            }
            DeniedPath::Beginning(own) => (own, path.starts_with(own)),
        };
        matches && own.len() >= served.len()
    }
}

/// Decoded, in lower case, without parameters and empty segments. The root is empty.
pub fn normalize(path: &str) -> String {
    let decoded = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    let segments = decoded.split(['/', '\\']).filter_map(|segment| segment.split(';').next());
    segments.filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
}
