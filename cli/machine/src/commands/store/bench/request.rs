//! Pre-encoded etcd gRPC requests that the store benchmark sends many times with different keys.

use super::pool::ConnectionPool;
use skiff_proto::etcd::etcdserverpb as pb;

/// The number of keys preloaded for range reads.
pub const RANGE_KEYS: usize = 1000;
/// The placeholder for a key's number in a template.
const NUMBER: &[u8] = b"########";

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
pub const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const CHECK: &str = "/grpc.health.v1.Health/Check";

/// A server under load.
pub struct BenchTarget {
    pub pool: ConnectionPool,
    pub value_bytes: usize,
}

impl BenchTarget {
    pub fn new(endpoint: &str, connections: usize, value_bytes: usize) -> anyhow::Result<BenchTarget> {
        let mut target = BenchTarget { pool: ConnectionPool::new(endpoint, connections)?, value_bytes };
        let put = RequestTemplate::put("range/", value_bytes, 0);
        for i in 0..RANGE_KEYS {
            let message = put.with(i as u64);
            target.pool.call_blocking(PUT, &message)?;
        }
        Ok(target)
    }
}

/// A pre-encoded request in which only the key number varies.
#[derive(Clone)]
pub struct RequestTemplate {
    pub path: &'static str,
    message: Vec<u8>,
    placeholder_offsets: Vec<usize>,
}

impl RequestTemplate {
    pub fn new(path: &'static str, message: &impl prost::Message) -> RequestTemplate {
        let message = message.encode_to_vec();
        let is_placeholder = |i: &usize| message[*i..].starts_with(NUMBER);
        let placeholder_offsets = (0..message.len().saturating_sub(NUMBER.len() - 1)).filter(is_placeholder).collect();
        RequestTemplate { path, message, placeholder_offsets }
    }

    pub fn put(prefix: &str, value_bytes: usize, lease: i64) -> RequestTemplate {
        RequestTemplate::new(PUT, &put(prefix, value_bytes, lease))
    }

    pub fn get(serializable: bool) -> RequestTemplate {
        let request = pb::RangeRequest { key: key("bench/"), serializable, ..Default::default() };
        RequestTemplate::new(RANGE, &request)
    }

    pub fn txn(value_bytes: usize) -> RequestTemplate {
        let put = put("bench/", value_bytes, 0);
        let compare = pb::Compare {
            result: pb::compare::CompareResult::Greater as i32,
            target: pb::compare::CompareTarget::Version as i32,
            key: put.key.clone(),
            target_union: Some(pb::compare::TargetUnion::Version(-1)),
            ..Default::default()
        };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        RequestTemplate::new(TXN, &pb::TxnRequest { compare: vec![compare], success: vec![op], failure: Vec::new() })
    }

    /// Returns the request for the key with this number.
    pub fn with(&self, number: u64) -> Vec<u8> {
        let mut message = self.message.clone();
        self.write_number(&mut message, number);
        message
    }

    fn write_number(&self, message: &mut [u8], mut number: u64) {
        let mut digits = [b'0'; NUMBER.len()];
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        for offset in &self.placeholder_offsets {
            message[*offset..*offset + NUMBER.len()].copy_from_slice(&digits);
        }
    }

    /// Starts a call for the key with this number.
    pub fn call(&mut self, pool: &mut ConnectionPool, connection: usize, tag: usize, number: u64) {
        let mut message = std::mem::take(&mut self.message);
        self.write_number(&mut message, number);
        pool.connections[connection].call(self.path, tag, &message);
        self.message = message;
    }
}

fn key(prefix: &str) -> bytes::Bytes {
    [prefix.as_bytes(), NUMBER].concat().into()
}

fn put(prefix: &str, value_bytes: usize, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key(prefix), value: vec![b'v'; value_bytes].into(), lease, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn template_substitutes_key_number() {
        let put = pb::PutRequest::decode(&RequestTemplate::put("bench/", 3, 7).with(1234)[..]).unwrap();
        assert_eq!((&put.key[..], &put.value[..], put.lease), (&b"bench/00001234"[..], &b"vvv"[..], 7));

        let txn = pb::TxnRequest::decode(&RequestTemplate::txn(3).with(7)[..]).unwrap();
        assert_eq!(txn.compare[0].key, "bench/00000007");
    }
}
