//! Builds the operations of etcd's transactions, and keeps transactions within etcd's limits.

use liftlock_proto::etcd_store::request_op::Request;
use liftlock_proto::etcd_store::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use prost::Message as _;

/// By default, etcd takes 128 operations and 1.5 MiB in a transaction. These limits leave room for
/// the store's own operations.
const MAX_OPERATIONS: usize = 120;
const MAX_BYTES: usize = 1024 * 1024;

/// How many keys one request reads. etcd walks its index of all remaining keys for each request, so
/// small pages are slow.
const PAGE: i64 = 10_000;

/// One key, or all keys from `first` up to but excluding `end`.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) first: Vec<u8>,
    /// Empty for a single key.
    pub(super) end: Vec<u8>,
}

impl Keys {
    pub(super) fn one(key: impl Into<Vec<u8>>) -> Self {
        Self { first: key.into(), end: Vec::new() }
    }

    pub(super) fn starting_with(prefix: &str) -> Self {
        // Keys are UTF-8, which never has the byte 0xff.
        Self { first: prefix.into(), end: [prefix.as_bytes(), b"\xff"].concat() }
    }

    /// Reads the first page of these keys.
    pub(super) fn get(self) -> RequestOp {
        let range = RangeRequest { key: self.first, range_end: self.end, limit: PAGE };
        RequestOp { request: Some(Request::Range(range)) }
    }

    pub(super) fn delete(self) -> RequestOp {
        let range = DeleteRangeRequest { key: self.first, range_end: self.end };
        RequestOp { request: Some(Request::Delete(range)) }
    }
}

pub(super) fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> RequestOp {
    put_with_lease(key, value, 0)
}

/// Writes a key that etcd removes when the lease ends.
pub(super) fn put_with_lease(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, lease: i64) -> RequestOp {
    RequestOp { request: Some(Request::Put(PutRequest { key: key.into(), value: value.into(), lease })) }
}

/// A transaction without a condition.
pub(super) fn transaction(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

/// What the first read of a transaction has found.
pub(super) fn found(response: TxnResponse) -> RangeResponse {
    response.responses.into_iter().find_map(|response| response.range).unwrap_or_default()
}

/// Splits operations into portions that each fit into a transaction, and keeps their order.
pub(super) fn portions(operations: impl IntoIterator<Item = RequestOp>) -> Vec<Vec<RequestOp>> {
    let (mut portions, mut bytes) = (Vec::<Vec<RequestOp>>::new(), 0);
    for operation in operations {
        let length = operation.encoded_len();
        bytes += length;
        match portions.last_mut() {
            Some(last) if last.len() < MAX_OPERATIONS && bytes <= MAX_BYTES => last.push(operation),
            _ => {
                portions.push(vec![operation]);
                bytes = length;
            }
        }
    }
    portions
}
