//! Admin API for the encryption-at-rest keys: status, rotation, and deletion of old keys.

use super::plan_txn;
use super::rewrite::{self, EncryptionCounts};
use crate::ServerState;
use crate::messaging::router::Router;
use crate::state::key_records::{self, KeyPlan, KeyRecords};
use skiff_api::status::Status;
use skiff_apiserver::store_status;
use skiff_identity::encryption::{EncryptionKey, KeyId};
use skiff_routes::encryption::{DROP, EncryptionStatus, FORGET, ROTATE, STATUS, ServerKeyStatus};
use skiff_store::Op;

pub(crate) fn routes(router: &mut Router<ServerState>) {
    router.json(&STATUS, async |call| report(&call.server).await);
    router.json(&ROTATE, async |call| {
        rotate(&call.server).await?;
        report(&call.server).await
    });
    router.json(&FORGET, async |call| {
        forget(&call.server, parse_id(&call.parameters)?).await?;
        report(&call.server).await
    });
    router.json(&DROP, async |call| {
        drop_undecryptable(&call.server, parse_id(&call.parameters)?).await?;
        report(&call.server).await
    });
}

fn parse_id(text: &str) -> Result<KeyId, Status> {
    text.parse().map_err(|error: skiff_identity::Error| Status::bad_request(error.to_string()))
}

async fn read(server: &ServerState) -> Result<KeyRecords, Status> {
    server.store.barrier().await.map_err(store_status)?;
    key_records::read(&server.store).await.map_err(store_status)
}

async fn report(server: &ServerState) -> Result<EncryptionStatus, Status> {
    let records = read(server).await?;
    let server_status = |member: skiff_store::Member| {
        let key_record = records.servers.get(&member.id).cloned().unwrap_or_default();
        ServerKeyStatus {
            name: member.name,
            keys: key_record.keys,
            seals_with: key_record.seals_with,
            prefixes: key_record.prefixes,
        }
    };
    let servers: Vec<_> = server.store.members().into_iter().map(server_status).collect();

    let prefixes = records.prefixes(server.objects.sealing().prefixes());
    let EncryptionCounts { sealed, clear } = rewrite::count(&server.store, &prefixes).await.map_err(store_status)?;

    let plan = records.plan.as_ref();
    let key = plan.map(|plan| plan.key);
    let has_one_key = sealed.keys().all(|id| Some(*id) == key);
    let is_complete = plan.is_some_and(|plan| plan.in_use && plan.covers(&prefixes))
        && servers.iter().all(|status| status.seals_with == key)
        && has_one_key
        && clear == 0;

    let sealed = sealed.into_iter().map(|(id, count)| (id.to_string(), count)).collect();
    Ok(EncryptionStatus { key, complete: is_complete, servers, sealed, clear, prefixes })
}

/// Returns the plan if no rotation is in progress.
fn idle_plan<'r>(server: &ServerState, records: &'r KeyRecords) -> Result<&'r KeyPlan, Status> {
    match &records.plan {
        Some(plan) if plan.in_use && plan.covers(&records.prefixes(server.objects.sealing().prefixes())) => Ok(plan),
        _ => Err(Status::failure(
            409,
            "Conflict",
            "another key rotation is in progress: every server must have and use the new key, and all data must be re-encrypted; see `skiff secrets-encrypt status` and the leader's log",
        )),
    }
}

async fn rotate(server: &ServerState) -> Result<(), Status> {
    let records = read(server).await?;
    let plan = idle_plan(server, &records)?;
    let key = EncryptionKey::generate().map_err(Status::internal_error)?;
    let next = KeyPlan { key: key.id, in_use: false, rewritten: Vec::new(), ..plan.clone() };
    // Persist the key before announcing it.
    server.key_manager.change(|keys| keys.add(key)).map_err(Status::internal_error)?;
    // Write this server's record with the plan, or the new key would count as lost.
    let key_record = super::key_record_put(server, &records).map_err(Status::internal_error)?;
    write(server, &next, &records, Some(key_record)).await
}

async fn forget(server: &ServerState, id: KeyId) -> Result<(), Status> {
    let records = read(server).await?;
    let plan = idle_plan(server, &records)?;
    if plan.key == id {
        let message = format!("the key {id} is in use; rotate it first (`skiff secrets-encrypt rotate`)");
        return Err(Status::failure(409, "Conflict", message));
    }
    if !records.servers.values().any(|key_record| key_record.keys.contains(&id)) {
        return Err(Status::failure(404, "NotFound", format!("no server has a key {id}")));
    }

    let mut counts = rewrite::count(&server.store, &[]).await.map_err(store_status)?;
    let count = counts.sealed.remove(&id).unwrap_or(0);
    if count > 0 {
        // Trigger another re-encryption pass, so that a later retry succeeds.
        let restarted = KeyPlan { rewritten: Vec::new(), ..plan.clone() };
        write(server, &restarted, &records, None).await?;
        let message = format!(
            "the store has {} encrypted with the key {id}; re-encryption is in progress, try again",
            skiff_types::plural::count(count, "value")
        );
        return Err(Status::failure(409, "Conflict", message));
    }

    let mut next = plan.clone();
    next.forgotten.push(id);
    write(server, &next, &records, None).await
}

/// Deletes values that no server can decrypt.
async fn drop_undecryptable(server: &ServerState, id: KeyId) -> Result<(), Status> {
    let records = read(server).await?;
    let is_held = records.servers.values().any(|key_record| key_record.keys.contains(&id));
    if is_held && !server.key_manager.ring.keys().contains(id) {
        let message = format!("another server has the key {id}, and this one is about to receive it; try again");
        return Err(Status::failure(409, "Conflict", message));
    }

    let dropped = rewrite::delete_undecryptable(server, id).await.map_err(store_status)?;
    match dropped {
        0 => Err(Status::failure(404, "NotFound", format!("no undecryptable value is encrypted with the key {id}"))),
        _ => Ok(()),
    }
}

async fn write(server: &ServerState, plan: &KeyPlan, records: &KeyRecords, extra_op: Option<Op>) -> Result<(), Status> {
    let mut txn = plan_txn(plan, records, None).map_err(Status::internal_error)?;
    txn.success.extend(extra_op);

    let response = server.store.txn(txn).await.map_err(store_status)?;
    if !response.succeeded {
        return Err(Status::failure(
            409,
            "Conflict",
            "a concurrent request changed the keys; check the status and try again",
        ));
    }

    Ok(())
}
