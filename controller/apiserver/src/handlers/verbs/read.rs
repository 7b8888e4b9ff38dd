//! The `get` and `list` verbs, which filter and return stored bytes without decoding them.

use crate::components::call::Call;
use crate::components::custom::convert;
use crate::handlers::reply::Reply;
use crate::handlers::selection::Selection;
use crate::handlers::state::State;
use crate::handlers::versions::{check_options, parse_version, wait_for_revision};
use crate::protocol::http::list::List;
use crate::storage::continue_token::ContinueToken;
use crate::storage::errors::store_status;
use crate::storage::keys;
use crate::storage::objects::{Error as ObjectsError, ObjectStore};
use crate::storage::raw::RawItems;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::json;
use skiff_store::{Error as StoreError, KeyRange, KeyValue, RangeRequest, RangeResponse, Revision};

/// Keys read per batch when a selector may skip many.
const BATCH_KEYS: usize = 500;

pub async fn get(state: &State, call: &Call) -> Result<Reply, Status> {
    let consistency = consistency_for(state, call.query.text("resourceVersion")).await?;
    let object = state.must_read(&call.kind, call.namespace(), call.name(), consistency).await?;
    Ok(Reply::ok(&call.kind, object))
}

/// The consistency that a resourceVersion implies. Waits until this member has reached it.
async fn consistency_for(state: &State, version: &str) -> Result<Consistency, Status> {
    match parse_version(version)? {
        None => Ok(Consistency::Linearizable),
        Some(0) => Ok(Consistency::Local),
        Some(version) => {
            wait_for_revision(state, version).await?;
            Ok(Consistency::Local)
        }
    }
}

pub async fn list(state: &State, call: &Call) -> Result<Reply, Status> {
    check_options(call, false)?;
    let mut limit = call.query.integer("limit")?.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(0);
    if call.query.text("resourceVersion") == "0" {
        // resourceVersion 0 is not paginated, as with upstream's watch cache.
        limit = 0;
    }
    let selection = Selection::parse(call)?;
    if selection.needs_conversion() {
        limit = 0;
    }

    let version = parse_version(call.query.text("resourceVersion"))?;
    let token = match call.query.text("continue") {
        "" => None,
        _ if version.is_some_and(|version| version != 0) => {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        text => Some(ContinueToken::decode(text).map_err(Status::bad_request)?),
    };

    let version_match = call.query.text("resourceVersionMatch");
    let is_paged_at_version = limit > 0 && version.is_some_and(|version| version != 0);
    let is_exact = version_match == "Exact" || version_match.is_empty() && is_paged_at_version;
    // At which revision to read, and how fresh "latest" has to be.
    let (revision, consistency) = match (&token, version) {
        (Some(token), _) => (token.revision.unwrap_or(0), Consistency::Linearizable),
        (None, Some(requested)) if is_exact && requested != 0 => {
            wait_for_revision(state, requested).await?;
            (requested, Consistency::Local)
        }
        (None, _) => (0, consistency_for(state, call.query.text("resourceVersion")).await?),
    };

    if revision == 0
        && token.is_none()
        && let Some(list) = list_from_index(state, call, &selection, limit, consistency).await?
    {
        return Ok(Reply::List(list));
    }

    let page = Page { selection: &selection, limit, revision, consistency, token };
    let mut list = read_list(state, call, &page).await?;
    if selection.needs_conversion() {
        let mut decrypted = list.decrypt()?;
        decrypted.items = convert::to_kind(&state.converter, &call.kind, decrypted.items).await?;
        decrypted.items.retain(|item| selection.has_fields(item));
        list = decrypted.into();
    }
    Ok(Reply::List(list))
}

/// Lists through the selector index. Returns `None` if a scan is needed.
async fn list_from_index(
    state: &State,
    call: &Call,
    selection: &Selection,
    limit: usize,
    consistency: Consistency,
) -> Result<Option<List<RawItems>>, Status> {
    let prefix = keys::scope(&call.kind, call.key_namespace());
    let Some(query) = selection.index_query(&prefix) else { return Ok(None) };
    let since = state.now().as_second();
    let Some((indexed_keys, revision)) =
        state.selector_cache.pick(&state.store, &call.kinds, &query, consistency).await
    else {
        return Ok(None);
    };

    let mut matching_keys: Vec<String> = indexed_keys.iter().map(|key| format!("{}{key}", keys::ROOT)).collect();
    matching_keys.retain(|key| selection.key_matches(key.as_bytes()));
    let has_more = limit > 0 && matching_keys.len() > limit;
    if has_more {
        matching_keys.truncate(limit);
    }

    let mut pairs = Vec::with_capacity(matching_keys.len());
    // Read in batches, so that writers are not blocked for long.
    for chunk in matching_keys.chunks(BATCH_KEYS) {
        match state.store.pairs_sealed(chunk.iter().map(String::as_bytes), revision) {
            // The index's revision was compacted during an idle period, so fall back to a scan.
            Err(ObjectsError::Store(StoreError::Compacted { .. })) => return Ok(None),
            result => pairs.extend(result.map_err(store_status)?),
        }
    }

    let continue_token = match pairs.last().filter(|_| has_more) {
        Some(last) => {
            let key = key_after(last);
            let start = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(&key)).into_owned();
            ContinueToken { revision: Some(revision), start, since }.encode()
        }
        None => String::new(),
    };

    let mut items = RawItems::of(&state.store);
    for kv in &pairs {
        items.push(kv);
    }
    Ok(Some(List { kind: call.kind.clone(), items, revision, continue_token, remaining: None }))
}

/// The parameters of one list page.
struct Page<'a> {
    selection: &'a Selection,
    /// How many objects it may have; 0 for all.
    limit: usize,
    /// 0 for the newest.
    revision: Revision,
    consistency: Consistency,
    token: Option<ContinueToken>,
}

impl Page<'_> {
    /// The batch size. With a limit and a selector, batches are read until the page is full.
    fn batch_size(&self) -> usize {
        match (self.limit, self.selection.is_everything()) {
            (0, _) => 0,
            (limit, true) => limit,
            (limit, false) => limit.max(BATCH_KEYS),
        }
    }

    /// Adds the matching pairs. Returns the index of the last one if the page is full.
    fn take(&self, pairs: &[KeyValue], store: &ObjectStore, items: &mut RawItems) -> Result<Option<usize>, Status> {
        // Decrypt only for matching; the plaintext is not retained.
        let decrypt =
            |kv: &KeyValue| store.decrypt(kv).map(|value| KeyValue { value, ..kv.clone() }).map_err(store_status);
        for (index, kv) in pairs.iter().enumerate() {
            if self.selection.is_everything() || self.selection.matches(&decrypt(kv)?) {
                items.push(kv);
            }
            if self.limit > 0 && items.len() == self.limit {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// When the first page was read, which is the age of the list.
    fn since(&self, state: &State) -> i64 {
        let pinned_token = self.token.as_ref().filter(|token| token.revision.is_some());
        pinned_token.map_or_else(|| state.now().as_second(), |token| token.since)
    }
}

async fn read_list(state: &State, call: &Call, page: &Page<'_>) -> Result<List<RawItems>, Status> {
    let prefix = keys::scope(&call.kind, call.key_namespace());
    let mut range = match &page.token {
        Some(token) => KeyRange { start: format!("{prefix}{}", token.start).into(), end: keys::range(&prefix).end },
        None => page.selection.range(&call.kind, call.key_namespace()),
    };
    if page.token.as_ref().is_some_and(|token| token.is_expired(state.now())) {
        return Err(too_old(page.token.as_ref(), &prefix, &range));
    }

    let since = page.since(state);
    // The start of this page, where the client resumes if the revision is compacted.
    let page_start = range.clone();
    let mut items = RawItems::of(&state.store);
    let mut revision = page.revision;
    loop {
        let request = RangeRequest {
            range: range.clone(),
            limit: page.batch_size(),
            revision,
            serializable: page.consistency == Consistency::Local,
            ..Default::default()
        };

        let response = match state.store.range_sealed(request).await {
            Err(ObjectsError::Store(StoreError::Compacted { .. })) => {
                return Err(too_old(page.token.as_ref(), &prefix, &page_start));
            }
            other => other.map_err(store_status)?,
        };
        if revision == 0 {
            revision = response.revision;
        }

        let last_taken = page.take(&response.kvs, &state.store, &mut items)?;
        if last_taken.is_none() && response.more {
            range.start = response.kvs.last().map(key_after).unwrap_or_default().into();
            continue;
        }
        let (continue_token, remaining) = match last_taken {
            Some(index) => page_end(&response, index, &prefix, (revision, since), page.selection),
            None => (String::new(), None),
        };
        return Ok(List { kind: call.kind.clone(), items, revision, continue_token, remaining });
    }
}

/// The continue token and the count of items after `index`.
fn page_end(
    response: &RangeResponse,
    index: usize,
    prefix: &str,
    (revision, since): (Revision, i64),
    selection: &Selection,
) -> (String, Option<usize>) {
    let remaining = response.count - index - 1;
    if remaining == 0 {
        return (String::new(), None);
    }
    let key = key_after(&response.kvs[index]);
    let start = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(&key)).into_owned();
    let token = ContinueToken { revision: Some(revision), start, since }.encode();
    (token, selection.is_everything().then_some(remaining))
}

/// The first key after this one.
fn key_after(kv: &KeyValue) -> Vec<u8> {
    let mut key = kv.key.to_vec();
    key.push(0);
    key
}

fn too_old(token: Option<&ContinueToken>, prefix: &str, range: &KeyRange) -> Status {
    if token.is_none() {
        return Status::expired("The resourceVersion for the provided list is too old.");
    }

    let mut status = Status::expired(
        "The list's revision is no longer kept. Start the list again, or continue with the token in this response, whose pages also show the changes made since the first one.",
    );

    let start =
        String::from_utf8_lossy(range.start.strip_prefix(prefix.as_bytes()).unwrap_or(&range.start)).into_owned();
    status.metadata.insert("continue".into(), json!(ContinueToken { revision: None, start, since: 0 }.encode()));
    status
}
