//! Sends the records of the store to an operator who makes a backup.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use liftlock_keeper::Keeper;
use liftlock_proto::v1;
use tonic::Status;

use super::with_keeper;

/// The maximum number of store records in one gRPC message.
const RECORDS_A_MESSAGE: usize = 100;

/// A stream of gRPC messages that together contain all records of the store.
pub(super) type Records = Pin<Box<dyn Stream<Item = Result<v1::StoredRecords, Status>> + Send>>;

pub(super) async fn records(keeper: &Arc<Keeper>) -> Result<Records, Status> {
    let records = with_keeper(keeper, Keeper::records).await?;
    let ca_sha256 = keeper.ca_sha256().to_owned();
    let mut records = records.into_iter().map(|(key, value)| v1::StoredRecord { key, value });
    let messages = std::iter::from_fn(move || {
        let records: Vec<_> = records.by_ref().take(RECORDS_A_MESSAGE).collect();
        (!records.is_empty())
            .then(|| Ok::<_, Status>(v1::StoredRecords { ca_sha256: ca_sha256.clone(), records }))
    });
    Ok(Box::pin(futures::stream::iter(messages)))
}
