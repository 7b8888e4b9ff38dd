//! Memory and time benchmark of the MVCC store with a million keys. Run it manually (see docs/reference/store.md);
//! times are meaningful only in a release build.

use super::*;
use bytes::Bytes;
use std::time::Duration;

const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 256;

/// Anonymous memory of this process, in bytes.
fn anonymous() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib =
        text.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}

fn key(i: u64) -> Bytes {
    Bytes::from(format!("many/{i:08}"))
}

/// CPU time of this thread, which is less affected by other load than wall time.
fn now() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split(' ').next().and_then(|field| field.parse().ok()).unwrap_or(0))
}

#[test]
#[ignore = "a measurement, not a check"]
fn a_million_keys() {
    let before = anonymous();
    let mut kv = Kv::new();
    let begin = now();
    for i in 0..KEYS {
        kv.txn(&Txn::of(Op::put(key(i), vec![b'v'; VALUE_BYTES]))).unwrap();
    }
    let (filled, bytes) = (now() - begin, (anonymous() - before) as f64);
    let per_key = |bytes: f64| bytes / KEYS as f64;
    let nanoseconds = |time: Duration| time.as_nanos() as f64 / KEYS as f64;
    println!("put: {:.0} ns", nanoseconds(filled));
    println!("total: {:.0} MiB, {:.1} bytes per key", bytes / (1 << 20) as f64, per_key(bytes));
    println!("key and value: {:.1} bytes", per_key(kv.size() as f64));
    let begin = now();
    let found = (0..KEYS).filter(|i| {
        let range = KeyRange::key(key(i * 7_919 % KEYS));
        kv.range(&RangeRequest { range, ..Default::default() }).is_ok_and(|found| found.count == 1)
    });
    assert_eq!(found.count() as u64, KEYS);
    println!("random get: {:.0} ns", nanoseconds(now() - begin));
    let begin = now();
    for i in (0..KEYS).step_by(1000) {
        let range = KeyRange { start: key(i), end: key(i + 1000) };
        assert_eq!(kv.range(&RangeRequest { range, ..Default::default() }).unwrap().kvs.len(), 1000);
    }
    println!("range read per key: {:.0} ns", nanoseconds(now() - begin));
    let begin = now();
    let count_all = RangeRequest { range: KeyRange::prefix(""), count_only: true, ..Default::default() };
    assert_eq!(kv.range(&count_all).unwrap().count as u64, KEYS);
    println!("count per key: {:.0} ns", nanoseconds(now() - begin));
    let begin = now();
    let changes = kv.changes_from(1).unwrap().filter(|change| change.event().prev.is_none());
    assert_eq!(changes.count() as u64, KEYS);
    println!("history read per change: {:.0} ns", nanoseconds(now() - begin));
    let begin = now();
    for i in 0..KEYS {
        kv.txn(&Txn::of(Op::put(key(i * 7_919 % KEYS), vec![b'w'; VALUE_BYTES]))).unwrap();
    }
    println!("random overwrite: {:.0} ns", nanoseconds(now() - begin));
    let begin = now();
    kv.compact(kv.revision()).unwrap();
    let (mut longest, mut last) = (Duration::ZERO, begin);
    while kv.sweep(512) {
        longest = longest.max(now() - last);
        last = now();
    }
    println!("sweep per key: {:.0} ns, longest step {longest:.1?}", nanoseconds(now() - begin));
    // SAFETY: malloc_trim(3) may be called at any time; servers do so now and then.
    unsafe {
        libc::malloc_trim(0);
    }
    println!("total after compaction: {:.0} MiB", (anonymous() - before) as f64 / (1 << 20) as f64);
}
