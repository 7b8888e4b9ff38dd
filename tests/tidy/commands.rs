//! Checks that the module of a command imports no other command, and that no library imports a command.

use super::{assert_no_faults, cycles, tree::Tree};

#[test]
fn only_the_dispatcher_imports_a_command() {
    let tree = Tree::read();
    let mut faults = Vec::new();

    for root in ["cli/cluster/src", "cli/machine/src"] {
        let folder = format!("{root}/commands/");
        let command_of = |file: &str| Some(file.strip_prefix(&folder)?.split(['/', '.']).next()?.to_owned());
        let mut imports = cycles::imports(&tree, &tree.modules(&format!("{root}/lib.rs")));
        let dispatched = imports.remove(&format!("{root}/cli.rs")).expect("a dispatcher");
        assert!(dispatched.iter().filter_map(|file| command_of(file)).count() > 10, "{root} has no commands");

        for (file, imported) in &imports {
            for other in
                imported.iter().filter(|other| other.starts_with(&folder) && command_of(other) != command_of(file))
            {
                faults.push(format!("{file} imports {other}: move what they share into a library"));
            }
        }
    }
    assert_no_faults(faults);
}
