//! Requests that were encoded once and are asked of a server many times, with another key each time.

use super::pool::Pool;
use skiff_proto::etcd::etcdserverpb as pb;

/// Keys that every target holds, for loads that read many at once.
pub const RANGE_KEYS: usize = 1000;
/// What stands for a key's number in a request that was encoded ahead.
const NUMBER: &[u8] = b"########";

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
pub const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const CHECK: &str = "/grpc.health.v1.Health/Check";

/// A server under load.
pub struct Target {
    pub pool: Pool,
    pub value_bytes: usize,
}

impl Target {
    pub fn new(endpoint: &str, connections: usize, value_bytes: usize) -> anyhow::Result<Target> {
        let mut target = Target { pool: Pool::new(endpoint, connections)?, value_bytes };
        let put = Template::put("range/", value_bytes, 0);
        for i in 0..RANGE_KEYS {
            let message = put.with(i as u64);
            target.pool.ask(PUT, &message)?;
        }
        Ok(target)
    }
}

/// A request that was encoded once; only the number in its keys differs from call to call.
#[derive(Clone)]
pub struct Template {
    pub path: &'static str,
    message: Vec<u8>,
    numbers: Vec<usize>,
}

impl Template {
    pub fn new(path: &'static str, message: &impl prost::Message) -> Template {
        let message = message.encode_to_vec();
        let at = |i: &usize| message[*i..].starts_with(NUMBER);
        let numbers = (0..message.len().saturating_sub(NUMBER.len() - 1)).filter(at).collect();
        Template { path, message, numbers }
    }

    pub fn put(prefix: &str, value_bytes: usize, lease: i64) -> Template {
        Template::new(PUT, &put(prefix, value_bytes, lease))
    }

    pub fn get(serializable: bool) -> Template {
        let request = pb::RangeRequest { key: key("bench/"), serializable, ..Default::default() };
        Template::new(RANGE, &request)
    }

    pub fn txn(value_bytes: usize) -> Template {
        let put = put("bench/", value_bytes, 0);
        let compare = pb::Compare {
            result: pb::compare::CompareResult::Greater as i32,
            target: pb::compare::CompareTarget::Version as i32,
            key: put.key.clone(),
            target_union: Some(pb::compare::TargetUnion::Version(-1)),
            ..Default::default()
        };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        Template::new(TXN, &pb::TxnRequest { compare: vec![compare], success: vec![op], failure: Vec::new() })
    }

    /// The request for the key of this number.
    pub fn with(&self, number: u64) -> Vec<u8> {
        let mut message = self.message.clone();
        self.number(&mut message, number);
        message
    }

    fn number(&self, message: &mut [u8], mut number: u64) {
        let mut digits = [b'0'; NUMBER.len()];
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        for at in &self.numbers {
            message[*at..*at + NUMBER.len()].copy_from_slice(&digits);
        }
    }

    /// Begins the call for the key of this number.
    pub fn call(&mut self, pool: &mut Pool, connection: usize, tag: usize, number: u64) {
        let mut message = std::mem::take(&mut self.message);
        self.number(&mut message, number);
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
    fn a_template_is_the_request_with_the_number_in_its_keys() {
        let put = pb::PutRequest::decode(&Template::put("bench/", 3, 7).with(1234)[..]).unwrap();
        assert_eq!((&put.key[..], &put.value[..], put.lease), (&b"bench/00001234"[..], &b"vvv"[..], 7));
        let txn = pb::TxnRequest::decode(&Template::txn(3).with(7)[..]).unwrap();
        assert_eq!(txn.compare[0].key, "bench/00000007");
    }
}
