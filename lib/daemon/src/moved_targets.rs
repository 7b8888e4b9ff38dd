//! Keeps log filters working that name a module which has moved since a release.

/// Lines of a former path and the present one. A module that moves and logs needs a line.
const MOVED: &str = include_str!("moved_targets.txt");

/// Adds a directive for the present path of each moved module that `filter` selects by its former one.
pub fn with_present_paths(filter: &str) -> String {
    // Of two directives for one target the last counts, so the more specific one goes last.
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    directives.sort_by_key(|(target, _)| target.len());

    let mut extended = Vec::new();
    for (target, rest) in directives {
        extended.extend(present_paths(target).into_iter().map(|path| path + rest));
    }
    extended.push(filter.to_owned());
    extended.join(",")
}

fn split_target(directive: &str) -> (&str, &str) {
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

fn present_paths(target: &str) -> Vec<String> {
    let moves = || MOVED.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));

    let enclosing = moves().filter(|(former, _)| is_within(target, former)).max_by_key(|(former, _)| former.len());
    let own_path = enclosing.map(|(former, present)| format!("{present}{}", &target[former.len()..]));

    let has_left = |(former, present): &(&str, &str)| {
        *former != target && is_within(former, target) && !is_within(present, target)
    };
    own_path.into_iter().chain(moves().filter(has_left).map(|(_, present)| present.to_owned())).collect()
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_path_selects_the_same_code() {
        for (filter, added) in [
            ("", ""),
            ("info,skiff_pods=debug,skiff_apiserver=warn", ""),
            ("skiff_apiserver::components::audit=debug", ""),
            ("skiff_apiserver::auditor=debug", ""),
            ("skiff_apiserver::audit=off", "skiff_apiserver::components::audit=off,"),
            ("skiff_apiserver::auth::oidc[request]=debug", "skiff_apiserver::components::auth::oidc[request]=debug,"),
            ("skiff_server::nodes", "skiff_server::membership::embedded_agent,"),
            (
                "skiff_apiserver::custom::cleanup=off,skiff_apiserver::custom=debug",
                "skiff_apiserver::components::custom=debug,skiff_apiserver::reconcilers::crds::cleanup=debug,\
                 skiff_apiserver::reconcilers::crds::cleanup=off,",
            ),
        ] {
            assert_eq!(with_present_paths(filter), format!("{added}{filter}"));
        }
    }
}
