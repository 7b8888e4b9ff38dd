//! The files of a restic repository in a bucket.

use crate::bucket::Connection;
use crate::rejection::{Rejection, if_exists};
use crate::retry::{OUTAGE_MAX, retrying};
use crate::{Bucket, RepositoryFiles};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::StatusCode;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload};
use skiff_restic::Storage;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

pub struct BucketStorage {
    bucket: Bucket,
    connection: Connection,
    runtime: Handle,
    /// Only a transfer that has begun waits through an outage, so that a wrong setting is reported at once.
    has_responded: AtomicBool,
}

fn join(base: &Path, path: &str) -> Path {
    path.split('/').fold(base.clone(), |joined, name| joined.join(name))
}

impl BucketStorage {
    pub fn new(bucket: &Bucket, path: &str) -> anyhow::Result<BucketStorage> {
        let mut bucket = bucket.clone();
        bucket.path = join(&bucket.path, path);
        Ok(BucketStorage {
            connection: bucket.connect()?,
            bucket,
            runtime: Handle::current(),
            has_responded: false.into(),
        })
    }

    fn call<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        action: &str,
        request: impl Fn() -> F,
    ) -> io::Result<T> {
        let limit = if self.has_responded.load(Ordering::Relaxed) { OUTAGE_MAX } else { Duration::ZERO };
        let result = self.runtime.block_on(retrying(limit, request));
        self.has_responded.store(result.is_ok(), Ordering::Relaxed);
        result.map_err(|error| io::Error::other(self.bucket.failed(action, &error)))
    }

    fn objects(&self, dir: &Path) -> io::Result<Vec<ObjectMeta>> {
        self.call("listing", || self.connection.store.list(Some(dir)).try_collect())
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        self.call("deleting from", || async { if_exists(self.connection.store.delete(path).await).map(drop) })
    }
}

impl Storage for BucketStorage {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let objects = self.objects(&join(&self.bucket.path, dir))?;
        Ok(objects.iter().filter_map(|object| Some((object.location.filename()?.to_owned(), object.size))).collect())
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let path = join(&self.bucket.path, path);
        let is_past_end = |rejection: &Rejection| rejection.status == StatusCode::RANGE_NOT_SATISFIABLE;

        self.call("reading", || async {
            match self.connection.store.get_range(&path, range.clone()).await {
                Err(error) if Rejection::behind(&error).is_some_and(is_past_end) => Ok(Some(Bytes::new())),
                result => if_exists(result),
            }
        })
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        let path = join(&self.bucket.path, path);
        let payload = PutPayload::from_iter(parts);
        let store = self.connection.store_for(&payload).map_err(io::Error::other)?;
        self.call("uploading to", || store.put(&path, payload.clone())).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.delete(&join(&self.bucket.path, path))
    }
}

impl RepositoryFiles for BucketStorage {
    /// An object is written with one request, which leaves nothing if it fails.
    fn remove_unfinished(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove_all(&self) -> io::Result<()> {
        self.objects(&self.bucket.path)?.iter().try_for_each(|object| self.delete(&object.location))
    }
}
