//! A node's measurements of one minute or one quarter of an hour, and their encoding.
//!
//! A stored frame is a length and a protobuf message in gzip, whose checksum reveals a torn write. It has its own
//! names, so no index has to agree with it. Other versions read these files, so the messages may only gain fields.

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use prost::Message as _;
use skiff_routes::history::{Counts, Coverage, Key};
use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};

const DECODED_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Frame {
    /// In Unix seconds.
    pub start: u64,
    pub coverage: Coverage,
    pub series: BTreeMap<Key, Counts>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredFrame {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    traffic_ms: u64,
    #[prost(uint64, tag = "3")]
    usage_ms: u64,
    #[prost(uint64, tag = "4")]
    nodes: u64,
    #[prost(message, repeated, tag = "5")]
    rows: Vec<Row>,
    /// COMPAT(0.5): after a rollback, that release would take these for sites if they were among the other rows.
    #[prost(message, repeated, tag = "6")]
    process_rows: Vec<Row>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Row {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, optional, tag = "3")]
    service: Option<String>,
    #[prost(uint64, repeated, tag = "4")]
    buckets: Vec<u64>,
    #[prost(uint64, tag = "5")]
    errors: u64,
    #[prost(uint64, tag = "6")]
    latency_us: u64,
    #[prost(uint64, tag = "7")]
    slowest_us: u64,
    #[prost(uint64, tag = "8")]
    cpu_us: u64,
    #[prost(uint64, tag = "9")]
    memory_bytes: u64,
    #[prost(uint64, tag = "10")]
    restarts: u64,
    #[prost(uint64, tag = "11")]
    seen: u64,
}

impl Row {
    fn new((key, counts): (Key, Counts)) -> Row {
        let Key { namespace, name, service } = key;
        let Counts { buckets, errors, latency_us, slowest_us, cpu_us, memory_bytes, restarts, seen } = counts;
        Row { namespace, name, service, buckets, errors, latency_us, slowest_us, cpu_us, memory_bytes, restarts, seen }
    }

    fn into_series(self) -> (Key, Counts) {
        let Row { buckets, errors, latency_us, slowest_us, cpu_us, memory_bytes, restarts, seen, .. } = self;
        let key = Key { namespace: self.namespace, name: self.name, service: self.service };
        (key, Counts { buckets, errors, latency_us, slowest_us, cpu_us, memory_bytes, restarts, seen })
    }
}

impl Frame {
    pub fn at(start: u64) -> Frame {
        Frame { start, ..Frame::default() }
    }

    pub fn merge(&mut self, coverage: Coverage, series: impl IntoIterator<Item = (Key, Counts)>) {
        self.coverage.merge(coverage);
        for (key, counts) in series {
            self.series.entry(key).or_default().merge(&counts);
        }
    }

    pub fn into_bytes(self) -> io::Result<Vec<u8>> {
        let Coverage { traffic_ms, usage_ms, nodes } = self.coverage;
        let mut stored = StoredFrame { start: self.start, traffic_ms, usage_ms, nodes, ..StoredFrame::default() };
        for (key, counts) in self.series {
            let rows = if key.process().is_some() { &mut stored.process_rows } else { &mut stored.rows };
            rows.push(Row::new((key, counts)));
        }

        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
        encoder.write_all(&stored.encode_to_vec())?;
        let compressed = encoder.finish()?;

        let length = u32::try_from(compressed.len()).map_err(io::Error::other)?;
        Ok([length.to_be_bytes().as_slice(), compressed.as_slice()].concat())
    }

    /// Removes the first frame from `bytes`. At their end or at a damaged frame, it leaves them as they are.
    pub fn split_off(bytes: &mut &[u8]) -> Option<Frame> {
        let input = *bytes;
        let (length, rest) = input.split_first_chunk::<4>()?;
        let (compressed, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        if compressed.is_empty() {
            return None;
        }

        let mut message = Vec::new();
        GzDecoder::new(compressed).take(DECODED_BYTES_MAX).read_to_end(&mut message).ok()?;
        let StoredFrame { start, traffic_ms, usage_ms, nodes, rows, process_rows } =
            StoredFrame::decode(message.as_slice()).ok()?;

        *bytes = rest;
        let series = rows.into_iter().chain(process_rows).map(Row::into_series).collect();
        Some(Frame { start, coverage: Coverage { traffic_ms, usage_ms, nodes }, series })
    }
}
