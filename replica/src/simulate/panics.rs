//! Captures the panics of simulated processes, which are reported as violations.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// Whether this thread's panics are captured.
    static QUIET: RefCell<bool> = const { RefCell::new(false) };
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that records captured panics instead of printing them.
fn install_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if QUIET.with_borrow(|quiet| *quiet) {
                LAST_PANIC.with_borrow_mut(|last| *last = Some(info.to_string()));
            } else {
                previous(info);
            }
        }));
    });
}

/// Runs a closure while this thread's panics are captured.
pub(crate) fn capture_panics<T>(run: impl FnOnce() -> T) -> T {
    install_hook();
    let was_quiet = QUIET.replace(true);
    take_panic();
    let result = run();
    QUIET.set(was_quiet);
    result
}

/// Takes the message of the last unreported panic, even if the replica caught it.
pub(crate) fn take_panic() -> Option<String> {
    LAST_PANIC.take()
}

/// Returns a panic's message and location.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    let captured = take_panic();
    captured.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".into())
}
