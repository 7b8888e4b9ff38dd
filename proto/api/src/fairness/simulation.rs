//! Deterministic simulation tests of API Priority and Fairness queuing ([`Seats`]), measuring throughput and wait time
//! per client. Times are in milliseconds.

use super::level::Limits;
use super::seats::{Seat, Seats};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

/// A client with a fixed concurrency, request duration and pause after each request.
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
    completed: u64,
    rejected: u64,
    waited_max: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Finish(usize, usize),
    Arrive(usize),
}

/// Runs the clients until `until` and returns their results. Asserts that in-flight requests never exceed the seats.
fn run(limits: &[Limits], clients: &[Client], until: u64) -> Vec<Tally> {
    let mut seats: Seats<(usize, u64)> = Seats::default();
    seats.configure(limits.iter().enumerate().map(|(at, limits)| (at.to_string(), *limits)).collect());
    let all: u32 = limits.iter().map(|limits| limits.nominal).sum();
    let mut tallies: Vec<Tally> = clients.iter().map(|_| Tally::default()).collect();
    let mut events = BinaryHeap::new();
    for (at, client) in clients.iter().enumerate() {
        (0..client.at_once).for_each(|_| events.push(Reverse((0, Event::Arrive(at)))));
    }
    let (mut in_flight, mut last): (BTreeMap<usize, Seat>, usize) = Default::default();
    while let Some(Reverse((now, event))) = events.pop().filter(|Reverse((now, _))| *now <= until) {
        let dispatched = match event {
            Event::Finish(index, id) => {
                tallies[index].completed += 1;
                events.push(Reverse((now + clients[index].pause, Event::Arrive(index))));
                let seat = in_flight.remove(&id).expect("the request is in flight");
                seats.release(seat, Duration::from_millis(clients[index].takes))
            }
            Event::Arrive(index) => match seats.take(clients[index].level) {
                Some(seat) => vec![((index, now), seat)],
                None => {
                    if seats.enqueue(clients[index].level, clients[index].flow, (index, now)).is_err() {
                        tallies[index].rejected += 1;
                        events.push(Reverse((now + 1000, Event::Arrive(index))));
                    }
                    Vec::new()
                }
            },
        };
        for ((index, since), seat) in dispatched {
            tallies[index].waited_max = tallies[index].waited_max.max(now - since);
            last += 1;
            in_flight.insert(last, seat);
            events.push(Reverse((now + clients[index].takes, Event::Finish(index, last))));
        }
        assert!(in_flight.len() <= all as usize, "{} in flight", in_flight.len());
    }
    tallies
}

fn flow(of: u64) -> u64 {
    of.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[test]
fn noisy_client_does_not_delay_others() {
    let level = Limits { nominal: 40, reserved: 20, max: u32::MAX, queues: 128, hand_size: 6, queue_length_max: 50 };
    let noisy = Client { level: 0, flow: flow(1), at_once: 300, takes: 50, pause: 0 };
    let mut clients = vec![noisy];
    clients.extend((2..12).map(|name| Client { level: 0, flow: flow(name), at_once: 1, takes: 2, pause: 20 }));
    let tallies = run(&[level], &clients, 20_000);
    assert_eq!(tallies[0].rejected, 0);
    assert!(tallies[0].completed > 14_000, "no seat is idle: {tallies:?}");
    for quiet in &tallies[1..] {
        // With 40 seats and 50 ms requests, a seat frees up about every millisecond.
        assert!(quiet.waited_max <= 60 && quiet.completed > 300, "{tallies:?}");
    }
}

#[test]
fn busy_clients_get_equal_seat_time() {
    let level = Limits { nominal: 10, reserved: 10, max: 10, queues: 64, hand_size: 1, queue_length_max: 500 };
    let quick = Client { level: 0, flow: 3, at_once: 100, takes: 5, pause: 0 };
    let slow = Client { flow: 4, takes: 50, ..quick };
    let tallies = run(&[level], &[quick, slow], 60_000);
    let time = |at: usize, takes: u64| (tallies[at].completed * takes) as f64;
    let ratio = time(0, 5) / time(1, 50);
    assert!((0.8..1.25).contains(&ratio), "{ratio}: {tallies:?}");
}

#[test]
fn level_reclaims_lent_seats() {
    let level = |nominal, kept| Limits {
        nominal,
        reserved: kept,
        max: u32::MAX,
        queues: 16,
        hand_size: 4,
        queue_length_max: 500,
    };
    let busy = Client { level: 0, flow: flow(1), at_once: 200, takes: 20, pause: 0 };
    let other = Client { level: 1, flow: flow(2), at_once: 200, takes: 20, pause: 0 };
    let alone = run(&[level(20, 10), level(60, 10)], &[busy], 10_000);
    assert!(alone[0].completed > 30_000, "borrows up to 70 seats while the other level is idle: {alone:?}");
    let both = run(&[level(20, 10), level(60, 10)], &[busy, other], 10_000);
    let ratio = both[1].completed as f64 / both[0].completed as f64;
    assert!((2.5..3.5).contains(&ratio), "60 seats to 20: {both:?}");
}
