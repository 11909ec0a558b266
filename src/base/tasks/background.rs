//! Low-priority threads for work that must not slow down requests.

use std::io;

use super::supervision::supervise;

/// The `nice` value of background threads.
const BACKGROUND_NICENESS: i32 = 10;

/// Runs `work` on a new thread with low CPU priority. A panic in `work` stops the server.
///
/// # Errors
///
/// The operating system's error if it can't create the thread.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            // On Linux, `nice` affects only the calling thread. Ignore the error: the work then runs at normal
            // priority.
            let _ = rustix::process::nice(BACKGROUND_NICENESS);
            supervise(work);
        })
        .map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn only_the_background_thread_has_low_priority() {
        const NICEST: i32 = 19;
        let niceness = || rustix::process::getpriority_process(None).expect("a priority");
        let before = niceness();
        let (tell, told) = mpsc::channel();
        spawn("test", move || tell.send(niceness()).expect("told")).expect("a thread");
        assert_eq!(told.recv(), Ok((before + BACKGROUND_NICENESS).min(NICEST)));
        assert_eq!(niceness(), before);
    }
}
