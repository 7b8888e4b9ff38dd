//! Parses a Traefik router's rule into the hosts and paths that it matches.

/// Bounds the nesting of parentheses.
const DEPTH_MAX: usize = 16;
/// Bounds the alternatives, which `&&` multiplies.
const MATCHES_MAX: usize = 8192;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Match {
    pub host: Option<String>,
    pub path: Option<String>,
    pub is_exact: bool,
}

/// The alternatives of a rule. `None` if it has anything but `Host`, `Path` and `PathPrefix`, or too many.
pub fn parse(mut rule: &str) -> Option<Vec<Match>> {
    any_of(&mut rule, 0).filter(|_| rule.trim().is_empty())
}

fn skip(rest: &mut &str, token: &str) -> bool {
    rest.trim_start().strip_prefix(token).map(|after| *rest = after).is_some()
}

fn any_of(rest: &mut &str, depth: usize) -> Option<Vec<Match>> {
    let mut matches = all_of(rest, depth)?;
    while skip(rest, "||") {
        matches.extend(all_of(rest, depth)?);
        if matches.len() > MATCHES_MAX {
            return None;
        }
    }
    Some(matches)
}

fn all_of(rest: &mut &str, depth: usize) -> Option<Vec<Match>> {
    let intersect = |left: &Match, right: &Match| {
        let overlaps = (left.host.is_some() && right.host.is_some()) || (left.path.is_some() && right.path.is_some());
        let host = left.host.clone().or(right.host.clone());
        (!overlaps).then(|| Match {
            host,
            path: left.path.clone().or(right.path.clone()),
            is_exact: left.is_exact || right.is_exact,
        })
    };

    let mut matches = matcher(rest, depth)?;
    while skip(rest, "&&") {
        let others = matcher(rest, depth)?;
        if matches.len() * others.len() > MATCHES_MAX {
            return None;
        }
        matches =
            matches.iter().flat_map(|left| others.iter().map(|right| intersect(left, right))).collect::<Option<_>>()?;
    }
    Some(matches)
}

fn matcher(rest: &mut &str, depth: usize) -> Option<Vec<Match>> {
    if depth < DEPTH_MAX && skip(rest, "(") {
        return any_of(rest, depth + 1).filter(|_| skip(rest, ")"));
    }

    let (name, after) = rest.split_once('(')?;
    let (arguments, after) = after.split_once(')')?;
    *rest = after;
    let convert = |argument: &str| {
        let value = argument.trim().trim_matches(['`', '"']);
        match name.trim() {
            _ if value.is_empty() || value.contains('{') => None,
            "Host" => Some(Match { host: Some(value.to_lowercase()), ..Match::default() }),
            name @ ("Path" | "PathPrefix") => {
                Some(Match { host: None, path: Some(value.into()), is_exact: name == "Path" })
            }
            _ => None,
        }
    };
    arguments.split(',').map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_product_of_hosts_and_paths() {
        let rule = |count| format!("Host({}) && Path({})", vec!["`a`"; count].join(","), vec!["`/`"; count].join(","));

        assert_eq!(parse(&rule(90)).unwrap().len(), 8100);
        assert_eq!(parse(&rule(91)), None);
        assert_eq!(parse(&format!("{0} || {0}", rule(90))), None);
    }
}
