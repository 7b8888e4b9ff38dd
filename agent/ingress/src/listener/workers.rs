//! The proxy's threads. Each has its own single-threaded runtime, and a client connection stays on one of them together
//! with the pod connections that it uses, so a request never wakes another thread.
//!
//! A thread starts with its first connection. A node without Ingress traffic has none.

use parking_lot::Mutex;
use std::cell::Cell;
use std::io;
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

pub const THREADS: usize = 2;

/// A second thread on one core would only double the wakeups and the connections to pods.
static USEFUL_THREADS: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(THREADS, |cores| cores.get().min(THREADS)));

thread_local! {
    static CURRENT: Cell<usize> = const { Cell::new(0) };
}

/// The calling thread's index, below [`THREADS`].
pub fn current() -> usize {
    CURRENT.get()
}

/// The threads stop when this is dropped.
#[derive(Default)]
pub struct Workers(Mutex<Vec<Worker>>);

struct Worker {
    runtime: Handle,
    /// Each of its connections holds a clone.
    load: Arc<()>,
    _stop: oneshot::Sender<()>,
}

impl Workers {
    /// Runs a connection's task on the thread that has the fewest.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut workers = self.0.lock();
        if workers.len() < *USEFUL_THREADS && workers.iter().all(|worker| Arc::strong_count(&worker.load) > 1) {
            match Worker::start(workers.len()) {
                Ok(worker) => workers.push(worker),
                Err(error) => tracing::warn!(%error, "failed to start a proxy thread; using the existing ones"),
            }
        }

        let worker = workers.iter().min_by_key(|worker| Arc::strong_count(&worker.load));
        let runtime = worker.map_or_else(Handle::current, |worker| worker.runtime.clone());
        let load = worker.map(|worker| worker.load.clone());
        drop(workers);

        // Boxed, because the block would hold the large future twice.
        let task = Box::pin(task);
        let task = runtime.spawn(async move {
            task.await;
            drop(load);
        });
        task.abort_handle()
    }
}

impl Worker {
    fn start(index: usize) -> io::Result<Worker> {
        // The runtime is sent only to a thread that exists, because dropping it in a task would panic.
        let (send_runtime, runtime) = oneshot::channel::<Runtime>();
        let (_stop, stopped) = oneshot::channel();
        std::thread::Builder::new().name("ingress".into()).spawn(move || {
            CURRENT.set(index);
            runtime.blocking_recv().map(|runtime| runtime.block_on(stopped))
        })?;

        let runtime = Builder::new_current_thread()
            .max_blocking_threads(64)
            .on_thread_park(skiff_daemon::memory::release_if_due)
            .enable_io()
            .enable_time()
            .build()?;

        let handle = runtime.handle().clone();
        let _ = send_runtime.send(runtime).map_err(Runtime::shutdown_background);
        Ok(Worker { runtime: handle, load: Arc::default(), _stop })
    }
}
