//! Lets a node use one repository of a server, for the duration of one job.
//!
//! The server sends a [`Job`], and then responds to the node's requests until it reports the result. So the node has no
//! credentials of the storage, and cannot name another repository. A message is a JSON header and a payload, each after
//! its length as four bytes in big-endian order.

use crate::storage::{INDEX, KEYS, PACKS, SNAPSHOTS, Storage, WHOLE_FILE, is_id, kind_of};
use crate::{Password, Repository, SaveOptions, Saved};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::thread::ScopedJoinHandle;

/// The packs that the server is still storing while it receives the next.
const PENDING_PACKS_MAX: usize = 2;
const ERROR_CHARS_MAX: usize = 500;

#[derive(Serialize, Deserialize)]
pub enum Job {
    Save { directory: String, claim: String, options: SaveOptions },
    SaveReplicated { image: String, claim: String, is_idle: bool, options: SaveOptions },
    Prune { repack: bool },
}

#[derive(Serialize, Deserialize)]
enum Request {
    List(String),
    Read(String, Range<u64>),
    Write(String),
    Remove(String),
    Done(Result<Option<Saved>, String>),
}

impl Request {
    /// Retention is the server's decision, so a node deletes only what a prune does.
    fn is_allowed(&self) -> bool {
        match self {
            Request::List(dir) => matches!(dir.as_str(), INDEX | KEYS | PACKS | SNAPSHOTS),
            Request::Read(path, range) => kind_of(path).is_some() && range.start < range.end,
            Request::Write(path) => kind_of(path).is_some(),
            Request::Remove(path) => matches!(kind_of(path), Some(INDEX | PACKS)),
            Request::Done(Ok(Some(saved))) => is_id(&saved.id),
            Request::Done(_) => true,
        }
    }
}

/// Both directions of a connection. Its errors are of the kind `ConnectionAborted`.
pub struct Connection {
    pub input: Box<dyn Read + Send>,
    pub output: Box<dyn Write + Send>,
}

fn lost(error: io::Error) -> io::Error {
    let cause = if error.kind() == io::ErrorKind::UnexpectedEof { String::new() } else { format!(": {error}") };
    io::Error::new(io::ErrorKind::ConnectionAborted, format!("the connection was lost{cause}"))
}

impl Connection {
    fn send(&mut self, header: &impl Serialize, payload: &[Bytes]) -> io::Result<()> {
        for parts in [&[serde_json::to_vec(header)?.into()][..], payload] {
            let length: usize = parts.iter().map(Bytes::len).sum();
            self.output.write_all(&(length as u32).to_be_bytes()).map_err(lost)?;
            parts.iter().try_for_each(|part| self.output.write_all(part)).map_err(lost)?;
        }
        self.output.flush().map_err(lost)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Bytes)> {
        Ok((serde_json::from_slice(&self.receive_part()?)?, self.receive_part()?.into()))
    }

    fn receive_part(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length).map_err(lost)?;
        let length = u32::from_be_bytes(length);
        if !WHOLE_FILE.contains(&length.into()) {
            return Err(io::Error::other("a pack is too large; a directory may have too many files"));
        }

        let mut part = vec![0; length as usize];
        self.input.read_exact(&mut part).map_err(lost)?;
        Ok(part)
    }

    /// The server's side. Returns the snapshot of a [`Job::Save`]. An error of the storage ends the connection.
    pub fn serve(mut self, storage: &dyn Storage, password: &Password, job: &Job) -> io::Result<Option<Saved>> {
        self.send(&(password, job), &[])?;

        std::thread::scope(|scope| {
            let mut pending = VecDeque::new();
            loop {
                let (request, payload) = self.receive::<Request>()?;
                if !request.is_allowed() {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the node sent a forbidden request"));
                }

                let is_pack = matches!(&request, Request::Write(path) if kind_of(path) == Some(PACKS));
                finish_writes(&mut pending, if is_pack { PENDING_PACKS_MAX - 1 } else { 0 })?;

                match request {
                    Request::List(dir) => self.send(&storage.list(&dir)?, &[])?,
                    Request::Read(path, range) => {
                        let found = storage.read(&path, range)?;
                        self.send(&found.is_some(), found.as_slice())?;
                    }
                    Request::Write(path) => pending.push_back(scope.spawn(move || storage.write(&path, vec![payload]))),
                    Request::Remove(path) => storage.remove(&path)?,
                    Request::Done(result) => return result.map_err(|error| io::Error::other(printable(&error))),
                }
            }
        })
    }

    /// The node's side. Runs the job that the server sends.
    pub fn work(mut self, run: impl FnOnce(Repository, Job) -> io::Result<Option<Saved>>) -> io::Result<()> {
        let ((password, job), _) = self.receive()?;
        let storage = Arc::new(Remote(Mutex::new(self)));
        let result = run(Repository::new(storage.clone(), password), job);

        let mut connection = storage.0.lock();
        connection.send(&Request::Done(result.map_err(|error| error.to_string())), &[])?;
        // The server closes first, so that nothing is lost on the way. That can arrive as an error.
        if let Err(error) = io::copy(&mut connection.input, &mut io::sink()) {
            tracing::debug!("the server has closed the connection: {error}");
        }
        Ok(())
    }
}

/// Waits until at most `left` writes are in progress.
fn finish_writes(pending: &mut VecDeque<ScopedJoinHandle<io::Result<()>>>, left: usize) -> io::Result<()> {
    let excess = pending.len().saturating_sub(left);
    pending.drain(..excess).try_for_each(|write| write.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ").chars().take(ERROR_CHARS_MAX).collect()
}

/// Writes and removals have no response. The server applies them in order, and stops at the first that fails.
struct Remote(Mutex<Connection>);

impl Remote {
    fn call<T: DeserializeOwned>(&self, request: Request) -> io::Result<(T, Bytes)> {
        let mut connection = self.0.lock();
        connection.send(&request, &[])?;
        connection.receive()
    }
}

impl Storage for Remote {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        Ok(self.call(Request::List(dir.into()))?.0)
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let (exists, bytes) = self.call::<bool>(Request::Read(path.into(), range))?;
        Ok(exists.then_some(bytes))
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        self.0.lock().send(&Request::Write(path.into()), &parts)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.lock().send(&Request::Remove(path.into()), &[])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_reaches_only_the_files_of_its_repository() {
        let id = "ab".repeat(32);
        for path in ["", "..", "../other/config", "/config", "keys/..", "index/x", "data/../ID", "../a2/keys/ID"] {
            let path = path.replace("ID", &id);
            let requests = [Request::List, Request::Write, Request::Remove, |path| Request::Read(path, 0..1)];
            assert!(requests.iter().all(|request| !request(path.clone()).is_allowed()), "{path}");
        }

        for (path, may_remove) in [("config", false), ("snapshots/ID", false), ("index/ID", true), ("data/ab/ID", true)]
        {
            let path = path.replace("ID", &id);
            assert!(Request::Write(path.clone()).is_allowed());
            assert_eq!(Request::Remove(path).is_allowed(), may_remove);
        }
    }
}
