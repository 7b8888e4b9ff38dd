//! Validation of etcd KV requests, with etcd's rules and error messages.

use crate::error;
use bytes::Bytes;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_store::KeyRange;
use std::collections::HashSet;
use tonic::Status;

pub fn range(request: &pb::RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(error::empty_key());
    }
    let is_sort_valid = pb::range_request::SortOrder::try_from(request.sort_order).is_ok()
        && pb::range_request::SortTarget::try_from(request.sort_target).is_ok();
    if is_sort_valid { Ok(()) } else { Err(error::invalid_sort()) }
}

pub fn put(request: &pb::PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(error::empty_key());
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(error::value_provided());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(error::lease_provided());
    }
    Ok(())
}

pub fn delete(request: &pb::DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(error::empty_key()) } else { Ok(()) }
}

/// Validates a transaction and its nested ones, which share the `ops_max` budget.
pub fn txn(request: &pb::TxnRequest, ops_max: usize) -> Result<(), Status> {
    check_structure(request, ops_max)?;
    collect_changes(&request.success)?;
    collect_changes(&request.failure).map(|_| ())
}

fn check_structure(txn: &pb::TxnRequest, ops_max: usize) -> Result<(), Status> {
    use pb::request_op::Request;

    let op_count = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if op_count > ops_max {
        return Err(error::too_many_ops());
    }
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(error::empty_key());
    }

    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete(request)?,
            Some(Request::RequestTxn(txn)) => check_structure(txn, ops_max - op_count)?,
            // etcd reports an empty operation as a missing key.
            None => return Err(error::key_not_found()),
        }
    }
    Ok(())
}

/// The keys that a branch may change, across all outcomes of its nested transactions.
#[derive(Default)]
struct Changes {
    puts: HashSet<Bytes>,
    deletes: Vec<KeyRange>,
}

/// Rejects a branch that could change a key twice.
fn collect_changes(ops: &[pb::RequestOp]) -> Result<Changes, Status> {
    use pb::request_op::Request;

    let mut combined = Changes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(request)) = &op.request {
            combined.deletes.push(KeyRange { start: request.key.clone(), end: request.range_end.clone() });
        }
    }

    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            let mut inner = collect_changes(&nested.success)?;
            let other = collect_changes(&nested.failure)?;
            inner.puts.extend(other.puts);
            inner.deletes.extend(other.deletes);
            let has_duplicate =
                inner.puts.iter().any(|key| combined.puts.contains(key) || is_covered(&combined.deletes, key))
                    || combined.puts.iter().any(|key| is_covered(&inner.deletes, key));
            if has_duplicate {
                return Err(error::duplicate_key());
            }
            combined.puts.extend(inner.puts);
            combined.deletes.extend(inner.deletes);
        }
    }

    for op in ops {
        let Some(Request::RequestPut(request)) = &op.request else { continue };
        let is_new_key = combined.puts.insert(request.key.clone());
        if !is_new_key || is_covered(&combined.deletes, &request.key) {
            return Err(error::duplicate_key());
        }
    }
    Ok(combined)
}

fn is_covered(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges.iter().any(|range| range.contains(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pb::request_op::Request;

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }
    fn put_op(key: &str) -> pb::RequestOp {
        op(Request::RequestPut(pb::PutRequest { key: key.to_owned().into(), ..Default::default() }))
    }
    fn delete_op(key: &str, end: &str) -> pb::RequestOp {
        let key = key.to_owned().into();
        let range_end = end.to_owned().into();
        op(Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false }))
    }
    fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        op(Request::RequestTxn(pb::TxnRequest { compare: Vec::new(), success, failure }))
    }

    #[test]
    fn rejects_invalid_transactions() {
        let check = |success: Vec<pb::RequestOp>, expected: &str| {
            let found = txn(&pb::TxnRequest { success, ..Default::default() }, 4);
            let text = found.err().map_or(String::new(), |s| s.message().to_owned());
            assert!(text.ends_with(expected) && text.is_empty() == expected.is_empty(), "{text:?}, not {expected:?}");
        };

        check(vec![put_op("a"), put_op("b"), delete_op("c", "d")], "");
        check(vec![put_op("a"), put_op("a")], "duplicate key given in txn request");
        check(vec![put_op("c"), delete_op("c", "d")], "duplicate key given in txn request");
        check(vec![delete_op("c", "e"), put_op("d")], "duplicate key given in txn request");
        check(vec![nested(vec![put_op("a")], vec![put_op("a")])], "");
        check(vec![put_op("a"), nested(vec![], vec![put_op("a")])], "duplicate key given in txn request");
        check(
            vec![nested(vec![put_op("a")], vec![]), nested(vec![delete_op("a", "")], vec![])],
            "duplicate key given in txn request",
        );
        check(vec![put_op("")], "key is not provided");
        check((0..5).map(|i| put_op(&i.to_string())).collect(), "too many operations in txn request");
        check(
            vec![nested((0..4).map(|i| put_op(&i.to_string())).collect(), vec![])],
            "too many operations in txn request",
        );
        check(vec![pb::RequestOp { request: None }], "key not found");
    }
}
