//! Every operation of the operator is given by some runs, or exempt with a reason.

use plinth_swarm::reached::{EXEMPT_OPERATIONS, ExemptOperations};

/// Returns the group and the name of a request, from its type's name.
fn group_and_name(type_name: &str) -> (&str, &str) {
    let mut path = type_name.split("::").skip(1);
    path.next().zip(path.last()).expect("a request is in a module of its crate")
}

fn names(exempt: &ExemptOperations, type_name: &str) -> bool {
    let (group, name) = group_and_name(type_name);
    exempt.group == group && exempt.names.split(' ').any(|it| it == name)
}

#[test]
fn every_operation_is_drawn_or_exempt() {
    let drawn = plinth_swarm::drawn_operations();
    let mut forgotten = plinth_admin::operations::names();
    forgotten.retain(|it| {
        let covers = |exempt: &ExemptOperations| {
            names(exempt, it) || (exempt.group, exempt.names) == (group_and_name(it).0, "*")
        };
        !drawn.contains(it) && !EXEMPT_OPERATIONS.iter().any(covers)
    });
    assert!(
        forgotten.is_empty(),
        "give these in a run (commands.rs), or exempt them (reached/operations.rs): {forgotten:?}"
    );
}

#[test]
fn no_exemption_names_an_operation_that_is_drawn_or_gone() {
    let (all, drawn) = (plinth_admin::operations::names(), plinth_swarm::drawn_operations());
    for exempt in EXEMPT_OPERATIONS.iter().filter(|exempt| exempt.names != "*") {
        let count = all.iter().filter(|it| names(exempt, it) && !drawn.contains(it)).count();
        assert_eq!(count, exempt.names.split(' ').count(), "{}", exempt.names);
    }
}
