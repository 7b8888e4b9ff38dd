//! Conversions between etcd's protobuf messages and the store's types. Bytes are shared, not copied.

use crate::api::EtcdApi;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_proto::etcd::mvccpb;
use skiff_store::*;

pub fn pair(kv: &KeyValue) -> mvccpb::KeyValue {
    into_pair(kv.clone())
}

fn into_pair(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision as i64,
        mod_revision: kv.mod_revision as i64,
        version: kv.version as i64,
        value: kv.value,
        lease: kv.lease,
    }
}

pub fn range(request: pb::RangeRequest) -> RangeRequest {
    let revision = |number: i64| number.max(0) as Revision;
    let target = request.sort_target();
    // A sort by anything but the key is ascending by default.
    let is_descending = request.sort_order() == pb::range_request::SortOrder::Descend;

    RangeRequest {
        range: KeyRange { start: request.key, end: request.range_end },
        limit: request.limit.max(0) as usize,
        revision: revision(request.revision),
        keys_only: request.keys_only,
        count_only: request.count_only,
        serializable: request.serializable,
        sort: match target {
            pb::range_request::SortTarget::Key => SortTarget::Key,
            pb::range_request::SortTarget::Version => SortTarget::Version,
            pb::range_request::SortTarget::Create => SortTarget::CreateRevision,
            pb::range_request::SortTarget::Mod => SortTarget::ModRevision,
            pb::range_request::SortTarget::Value => SortTarget::Value,
        },
        descending: is_descending,
        bounds: Bounds {
            min_mod: revision(request.min_mod_revision),
            max_mod: revision(request.max_mod_revision),
            min_create: revision(request.min_create_revision),
            max_create: revision(request.max_create_revision),
        },
    }
}

pub fn put(request: pb::PutRequest) -> Put {
    Put {
        key: request.key,
        value: request.value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

pub fn delete(request: pb::DeleteRangeRequest) -> Delete {
    Delete { range: KeyRange { start: request.key, end: request.range_end }, prev_kv: request.prev_kv }
}

pub fn txn(request: pb::TxnRequest) -> Txn {
    Txn {
        compare: request.compare.into_iter().map(compare).collect(),
        success: request.success.into_iter().filter_map(op).collect(),
        failure: request.failure.into_iter().filter_map(op).collect(),
        fence: None,
    }
}

fn op(op: pb::RequestOp) -> Option<Op> {
    use pb::request_op::Request;
    Some(match op.request? {
        Request::RequestRange(request) => Op::Range(range(request)),
        Request::RequestPut(request) => Op::Put(put(request)),
        Request::RequestDeleteRange(request) => Op::Delete(delete(request)),
        Request::RequestTxn(request) => Op::Txn(Box::new(txn(request))),
    })
}

fn compare(compare: pb::Compare) -> Compare {
    use pb::compare::{CompareResult, CompareTarget as Target, TargetUnion};

    let op = match compare.result() {
        CompareResult::Equal => CompareOp::Equal,
        CompareResult::Greater => CompareOp::Greater,
        CompareResult::Less => CompareOp::Less,
        CompareResult::NotEqual => CompareOp::NotEqual,
    };

    // A number that is 0 or an empty value may be left out on the wire.
    let number = match compare.target_union {
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number)
            | TargetUnion::Lease(number),
        ) => number,
        _ => 0,
    };

    let target = match compare.target() {
        Target::Version => CompareTarget::Version(number as u64),
        Target::Create => CompareTarget::CreateRevision(number as u64),
        Target::Mod => CompareTarget::ModRevision(number as u64),
        Target::Lease => CompareTarget::Lease(number),
        Target::Value => match compare.target_union {
            Some(TargetUnion::Value(value)) => CompareTarget::Value(value),
            _ => CompareTarget::Value(Default::default()),
        },
    };
    Compare { range: KeyRange { start: compare.key, end: compare.range_end }, op, target }
}

impl EtcdApi {
    pub(crate) fn range_response(&self, response: RangeResponse) -> pb::RangeResponse {
        pb::RangeResponse {
            header: self.header_at(response.revision),
            kvs: response.kvs.into_iter().map(into_pair).collect(),
            more: response.more,
            count: response.count as i64,
        }
    }

    pub(crate) fn txn_response(&self, response: TxnResponse) -> pb::TxnResponse {
        pb::TxnResponse {
            header: self.header_at(response.revision),
            succeeded: response.succeeded,
            responses: response.responses.into_iter().map(|op| self.op_response(op, response.revision)).collect(),
        }
    }

    fn op_response(&self, response: OpResponse, revision: Revision) -> pb::ResponseOp {
        use pb::response_op::Response;

        // Headers within a transaction carry only the revision.
        let header = Some(pb::ResponseHeader { revision: revision as i64, ..Default::default() });
        let response = match response {
            OpResponse::Put { prev } => {
                Response::ResponsePut(pb::PutResponse { header, prev_kv: prev.as_deref().map(pair) })
            }
            OpResponse::Delete { deleted, prev } => Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                header,
                deleted: deleted as i64,
                prev_kvs: prev.iter().map(|kv| pair(kv)).collect(),
            }),
            OpResponse::Range(response) => {
                Response::ResponseRange(pb::RangeResponse { header, ..self.range_response(response) })
            }
            OpResponse::Txn(response) => {
                Response::ResponseTxn(pb::TxnResponse { header, ..self.txn_response(response) })
            }
        };

        pb::ResponseOp { response: Some(response) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_compare_value_defaults_to_zero() {
        use pb::compare::{CompareResult, CompareTarget as Target};
        for (target, expected) in [
            (Target::Version, CompareTarget::Version(0)),
            (Target::Create, CompareTarget::CreateRevision(0)),
            (Target::Mod, CompareTarget::ModRevision(0)),
            (Target::Lease, CompareTarget::Lease(0)),
            (Target::Value, CompareTarget::Value("".into())),
        ] {
            let wire = pb::Compare {
                result: CompareResult::Less as i32,
                target: target as i32,
                key: "k".into(),
                ..Default::default()
            };
            assert_eq!(compare(wire), Compare { range: KeyRange::key("k"), op: CompareOp::Less, target: expected });
        }
    }
}
