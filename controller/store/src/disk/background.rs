//! Runs the store's background disk jobs, each on a thread or as a step scheduled by the simulator.

use std::sync::mpsc::Receiver;

/// Runs `work` on a new thread.
pub fn run(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    #[cfg(simulation)]
    let work = match crate::sim_control::postpone(work) {
        Ok(()) => return Ok(()),
        Err(work) => work,
    };
    std::thread::Builder::new().name(name.into()).spawn(work).map(|_| ())
}

/// Waits for a job's result; `None` if it produced none.
pub fn wait<T>(receiver: &Receiver<T>) -> Option<T> {
    // The simulation is single-threaded, so a job that has not run yet counts as failed.
    #[cfg(simulation)]
    if crate::sim_control::is_running() {
        return receiver.try_recv().ok();
    }
    receiver.recv().ok()
}
