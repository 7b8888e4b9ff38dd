//! The losses of the quorum and of connections.

use super::*;

/// `+` is a voter that is up, and `-` one that is down. The first is the one to remove.
#[test]
fn a_server_stays_if_the_cluster_needs_it() {
    for (voters, expected) in [
        ("+", Some("DELETES THE CLUSTER")),
        ("++", None),
        ("-++", None),
        ("++-", Some("--lost s2")),
        ("++++-", None),
        ("+++--", Some("LOSE ITS QUORUM")),
    ] {
        let listed = voters.chars().enumerate();
        let listed: Vec<_> =
            listed.map(|(index, sign)| Voter { name: format!("s{index}"), is_up: sign == '+' }).collect();

        let loss = of_quorum(&listed, "s0");
        assert_eq!(loss.is_some(), expected.is_some(), "{voters}");
        assert!(loss.unwrap_or_default().contains(expected.unwrap_or_default()), "{voters}");
        assert_eq!(of_quorum(&listed, "agent"), None);
    }
}

/// Server 1 leaves, and server 2 stays. A pair is the advertised and the dialed address of a connection.
#[test]
fn an_agent_needs_a_connection_that_does_not_pass_the_leaving_server() {
    let address = |host: u8| IpAddr::from([192, 0, 2, host]);

    for (pairs, is_stranded) in
        [(&[(1, 1), (2, 2)][..], false), (&[(2, 9)], false), (&[(1, 1)], true), (&[(2, 1)], true), (&[], true)]
    {
        let of_agent =
            pairs.iter().map(|(one, other)| ServerConnection { advertised: address(*one), dialed: address(*other) });
        let connections = Connections {
            of_agents: [("a1".into(), of_agent.collect())].into(),
            other_servers: vec![(address(2), 6443).into()],
            own_addresses: vec![address(1)],
        };
        assert_eq!(connections.stranded() == ["a1"], is_stranded, "{pairs:?}");
    }
}
