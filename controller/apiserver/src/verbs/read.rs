//! `get` and `list`: stored bytes found, filtered, and handed on as they are.

use crate::answer::{Answer, List};
use crate::call::Call;
use crate::custom::convert;
use crate::state::State;
use crate::storage::continue_token::ContinueToken;
use crate::storage::keys;
use crate::storage::objects::{Error as ObjectsError, Objects};
use crate::storage::raw::Raw;
use crate::storage::read::Fresh;
use crate::storage::refusal::store_status;
use crate::verbs::selection::Selection;
use crate::verbs::versions::{check_options, parse_version, reach};
use serde_json::json;
use skiff_api::status::Status;
use skiff_store::{Error as StoreError, KeyRange, KeyValue, RangeRequest, RangeResponse, Revision};

/// Pairs read at once where a selector may leave many out.
const CHUNK: usize = 500;

pub async fn get(state: &State, call: &Call) -> Result<Answer, Status> {
    let fresh = freshness(state, call.query.text("resourceVersion")).await?;
    let object = state.must_read(&call.kind, call.namespace(), call.name(), fresh).await?;
    Ok(Answer::ok(&call.kind, object))
}

/// What a version in a get or list asks of the read; waits until this member has reached it.
async fn freshness(state: &State, version: &str) -> Result<Fresh, Status> {
    match parse_version(version)? {
        None => Ok(Fresh::Linearizable),
        Some(0) => Ok(Fresh::Local),
        Some(version) => {
            reach(state, version).await?;
            Ok(Fresh::Local)
        }
    }
}

pub async fn list(state: &State, call: &Call) -> Result<Answer, Status> {
    check_options(call, false)?;
    let mut limit = call.query.integer("limit")?.and_then(|l| usize::try_from(l).ok()).unwrap_or(0);
    if call.query.text("resourceVersion") == "0" {
        // "Any version" comes in one piece, as from the reference server's cache.
        limit = 0;
    }
    let selection = Selection::parse(call)?;
    if selection.is_of_converted() {
        limit = 0;
    }
    let version = parse_version(call.query.text("resourceVersion"))?;
    let token = match call.query.text("continue") {
        "" => None,
        _ if version.is_some_and(|v| v != 0) => {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        text => Some(ContinueToken::decode(text).map_err(Status::bad_request)?),
    };
    let exact = call.query.text("resourceVersionMatch") == "Exact"
        || limit > 0 && call.query.text("resourceVersionMatch").is_empty() && version.is_some_and(|v| v != 0);
    // At which revision to read, and how fresh "latest" has to be.
    let (revision, fresh) = match (&token, version) {
        (Some(token), _) => (token.revision.unwrap_or(0), Fresh::Linearizable),
        (None, Some(v)) if exact && v != 0 => {
            reach(state, v).await?;
            (v, Fresh::Local)
        }
        (None, _) => (0, freshness(state, call.query.text("resourceVersion")).await?),
    };
    if revision == 0
        && token.is_none()
        && let Some(listed) = pick_list(state, call, &selection, limit, fresh).await?
    {
        return Ok(Answer::List(listed));
    }
    let page = Page { selection: &selection, limit, revision, fresh, token };
    let mut list = read_list(state, call, &page).await?;
    if selection.is_of_converted() {
        let mut open = list.open()?;
        open.items = convert::to_kind(&state.converter, &call.kind, open.items).await?;
        open.items.retain(|item| selection.has_fields(item));
        list = open.into();
    }
    Ok(Answer::List(list))
}

/// The newest objects by the index of labels and fields; None where the objects themselves must be walked over.
async fn pick_list(
    state: &State,
    call: &Call,
    selection: &Selection,
    limit: usize,
    fresh: Fresh,
) -> Result<Option<List<Raw>>, Status> {
    let prefix = keys::scope(&call.kind, call.key_namespace());
    let Some(wanted) = selection.wanted(&prefix) else { return Ok(None) };
    let since = state.now().as_second();
    let Some((picked, at)) = state.selected.pick(&state.store, &call.kinds, &wanted, fresh).await else {
        return Ok(None);
    };
    let mut shown: Vec<String> = picked.iter().map(|key| format!("{}{key}", keys::ROOT)).collect();
    shown.retain(|key| selection.key_matches(key.as_bytes()));
    let more = limit > 0 && shown.len() > limit;
    if more {
        shown.truncate(limit);
    }
    let mut pairs = Vec::with_capacity(shown.len());
    // In parts, so that no write waits long for a reader.
    for part in shown.chunks(CHUNK) {
        match state.store.pairs_sealed(part.iter().map(String::as_bytes), at) {
            // Nothing was written for so long that what the index knows is compacted: it is still so, and the walk reads it.
            Err(ObjectsError::Store(StoreError::Compacted { .. })) => return Ok(None),
            found => pairs.extend(found.map_err(store_status)?),
        }
    }
    let continue_token = match pairs.last().filter(|_| more) {
        Some(last) => {
            let key = after(last);
            let start = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(&key)).into_owned();
            ContinueToken { revision: Some(at), start, since }.encode()
        }
        None => String::new(),
    };
    let mut items = Raw::of(&state.store);
    pairs.iter().for_each(|kv| items.push(kv));
    Ok(Some(List { kind: call.kind.clone(), items, revision: at, continue_token, remaining: None }))
}

/// What a list asks for, and where it goes on.
struct Page<'a> {
    selection: &'a Selection,
    /// How many objects it may have; 0 for all.
    limit: usize,
    /// 0 for the newest.
    revision: Revision,
    fresh: Fresh,
    token: Option<ContinueToken>,
}

impl Page<'_> {
    /// How many pairs to read at once: with a limit and a selector, one reads on in pieces until the page is full.
    fn pairs_at_once(&self) -> usize {
        match (self.limit, self.selection.is_everything()) {
            (0, _) => 0,
            (limit, true) => limit,
            (limit, false) => limit.max(CHUNK),
        }
    }

    /// Takes what is selected of the pairs; the index of the one that was looked at last when the page was full.
    fn take(&self, pairs: &[KeyValue], store: &Objects, items: &mut Raw) -> Result<Option<usize>, Status> {
        // A selector looks into a sealed object, but what it sees is not kept.
        let open = |kv: &KeyValue| store.opened(kv).map(|value| KeyValue { value, ..kv.clone() }).map_err(store_status);
        for (index, kv) in pairs.iter().enumerate() {
            if self.selection.is_everything() || self.selection.matches(&open(kv)?) {
                items.push(kv);
            }
            if self.limit > 0 && items.len() == self.limit {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// When the first page was asked for: that is how old the whole list is.
    fn since(&self, state: &State) -> i64 {
        let first = self.token.as_ref().filter(|token| token.revision.is_some());
        first.map_or_else(|| state.now().as_second(), |token| token.since)
    }
}

async fn read_list(state: &State, call: &Call, page: &Page<'_>) -> Result<List<Raw>, Status> {
    let prefix = keys::scope(&call.kind, call.key_namespace());
    let mut range = match &page.token {
        Some(token) => KeyRange { start: format!("{prefix}{}", token.start).into(), end: keys::range(&prefix).end },
        None => page.selection.range(&call.kind, call.key_namespace()),
    };
    if page.token.as_ref().is_some_and(|token| token.is_old(state.now())) {
        return Err(too_old(page.token.as_ref(), &prefix, &range));
    }
    let since = page.since(state);
    // Where a client that comes too late goes on: what was read of this page is not answered.
    let begun = range.clone();
    let mut items = Raw::of(&state.store);
    let mut at = page.revision;
    loop {
        let request = RangeRequest {
            range: range.clone(),
            limit: page.pairs_at_once(),
            revision: at,
            serializable: page.fresh == Fresh::Local,
            ..Default::default()
        };
        let response = match state.store.range_sealed(request).await {
            Err(ObjectsError::Store(StoreError::Compacted { .. })) => {
                return Err(too_old(page.token.as_ref(), &prefix, &begun));
            }
            other => other.map_err(store_status)?,
        };
        if at == 0 {
            at = response.revision;
        }
        let last_taken = page.take(&response.kvs, &state.store, &mut items)?;
        if last_taken.is_none() && response.more {
            range.start = response.kvs.last().map(after).unwrap_or_default().into();
            continue;
        }
        let (continue_token, remaining) = match last_taken {
            Some(index) => page_end(&response, index, &prefix, (at, since), page.selection),
            None => (String::new(), None),
        };
        return Ok(List { kind: call.kind.clone(), items, revision: at, continue_token, remaining });
    }
}

/// The token and the count for what follows the item at `index`.
fn page_end(
    response: &RangeResponse,
    index: usize,
    prefix: &str,
    (at, since): (Revision, i64),
    selection: &Selection,
) -> (String, Option<usize>) {
    let left = response.count - index - 1;
    if left == 0 {
        return (String::new(), None);
    }
    let key = after(&response.kvs[index]);
    let start = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(&key)).into_owned();
    let token = ContinueToken { revision: Some(at), start, since }.encode();
    (token, selection.is_everything().then_some(left))
}

/// The first key after this one.
fn after(kv: &KeyValue) -> Vec<u8> {
    let mut key = kv.key.to_vec();
    key.push(0);
    key
}

fn too_old(token: Option<&ContinueToken>, prefix: &str, range: &KeyRange) -> Status {
    let Some(_) = token else {
        return Status::expired("The resourceVersion for the provided list is too old.");
    };
    let mut status = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list without \
         the continue parameter, or use the continue token in this response to retrieve the remainder of the results. \
         Continuing with the provided token results in an inconsistent list - objects that were created, modified, or \
         deleted between the time the first chunk was returned and now may show up in the list.",
    );
    let start =
        String::from_utf8_lossy(range.start.strip_prefix(prefix.as_bytes()).unwrap_or(&range.start)).into_owned();
    status.metadata.insert("continue".into(), json!(ContinueToken { revision: None, start, since: 0 }.encode()));
    status
}
