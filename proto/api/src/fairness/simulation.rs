//! A small world of clients for [`Seats`]: what each asks for, how long it takes, and how long it waited. Time is counted in milliseconds, and nothing is random but the
//! names of flows.

use super::level::Limits;
use super::seats::{Seat, Seats};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

/// A client that keeps so many requests under way, each as long, with a pause after each.
#[derive(Clone, Copy)]
struct Client {
    level: usize,
    flow: u64,
    at_once: u32,
    takes: u64,
    pause: u64,
}

#[derive(Default, Debug)]
struct Tally {
    answered: u64,
    refused: u64,
    waited_max: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ends(usize, usize),
    Asks(usize),
}

/// Runs the clients for so long, and gives what each met with. Never may more be under way than there are seats.
fn run(limits: &[Limits], clients: &[Client], until: u64) -> Vec<Tally> {
    let mut seats: Seats<(usize, u64)> = Seats::default();
    seats.configure(limits.iter().enumerate().map(|(at, limits)| (at.to_string(), *limits)).collect());
    let all: u32 = limits.iter().map(|limits| limits.nominal).sum();
    let mut told: Vec<Tally> = clients.iter().map(|_| Tally::default()).collect();
    let mut events = BinaryHeap::new();
    for (at, client) in clients.iter().enumerate() {
        (0..client.at_once).for_each(|_| events.push(Reverse((0, Event::Asks(at)))));
    }
    let (mut under_way, mut last): (BTreeMap<usize, Seat>, usize) = Default::default();
    while let Some(Reverse((now, event))) = events.pop().filter(|Reverse((now, _))| *now <= until) {
        let begun = match event {
            Event::Ends(who, id) => {
                told[who].answered += 1;
                events.push(Reverse((now + clients[who].pause, Event::Asks(who))));
                let seat = under_way.remove(&id).expect("it is under way");
                seats.leave(seat, Duration::from_millis(clients[who].takes))
            }
            Event::Asks(who) => match seats.take(clients[who].level) {
                Some(seat) => vec![((who, now), seat)],
                None => {
                    if seats.wait(clients[who].level, clients[who].flow, (who, now)).is_err() {
                        told[who].refused += 1;
                        events.push(Reverse((now + 1000, Event::Asks(who))));
                    }
                    Vec::new()
                }
            },
        };
        for ((who, since), seat) in begun {
            told[who].waited_max = told[who].waited_max.max(now - since);
            last += 1;
            under_way.insert(last, seat);
            events.push(Reverse((now + clients[who].takes, Event::Ends(who, last))));
        }
        assert!(under_way.len() <= all as usize, "{} under way", under_way.len());
    }
    told
}

fn flow(of: u64) -> u64 {
    of.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[test]
fn one_noisy_client_holds_up_nobody() {
    let level = Limits { nominal: 40, kept: 20, most: u32::MAX, queues: 128, hand: 6, queue_length_max: 50 };
    let noisy = Client { level: 0, flow: flow(1), at_once: 300, takes: 50, pause: 0 };
    let mut clients = vec![noisy];
    clients.extend((2..12).map(|name| Client { level: 0, flow: flow(name), at_once: 1, takes: 2, pause: 20 }));
    let told = run(&[level], &clients, 20_000);
    assert_eq!(told[0].refused, 0);
    assert!(told[0].answered > 14_000, "no seat is idle: {told:?}");
    for quiet in &told[1..] {
        // 40 seats for requests of 50 ms: one is free about every millisecond.
        assert!(quiet.waited_max <= 60 && quiet.answered > 300, "{told:?}");
    }
}

#[test]
fn equally_busy_clients_get_as_much_time_whatever_they_ask_for() {
    let level = Limits { nominal: 10, kept: 10, most: 10, queues: 64, hand: 1, queue_length_max: 500 };
    let quick = Client { level: 0, flow: 3, at_once: 100, takes: 5, pause: 0 };
    let slow = Client { flow: 4, takes: 50, ..quick };
    let told = run(&[level], &[quick, slow], 60_000);
    let time = |at: usize, takes: u64| (told[at].answered * takes) as f64;
    let ratio = time(0, 5) / time(1, 50);
    assert!((0.8..1.25).contains(&ratio), "{ratio}: {told:?}");
}

#[test]
fn a_level_gets_its_own_back_from_who_borrowed() {
    let level = |nominal, kept| Limits { nominal, kept, most: u32::MAX, queues: 16, hand: 4, queue_length_max: 500 };
    let busy = Client { level: 0, flow: flow(1), at_once: 200, takes: 20, pause: 0 };
    let other = Client { level: 1, flow: flow(2), at_once: 200, takes: 20, pause: 0 };
    let alone = run(&[level(20, 10), level(60, 10)], &[busy], 10_000);
    assert!(alone[0].answered > 30_000, "70 seats, for as long as nobody else wants them: {alone:?}");
    let both = run(&[level(20, 10), level(60, 10)], &[busy, other], 10_000);
    let ratio = both[1].answered as f64 / both[0].answered as f64;
    assert!((2.5..3.5).contains(&ratio), "60 seats to 20: {both:?}");
}
