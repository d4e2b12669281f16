//! Captures the panics of simulated processes, which are reported as violations.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// Whether panics of this thread are expected and caught; the last one's text.
    static QUIET: RefCell<bool> = const { RefCell::new(false) };
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Panics inside a simulated process are findings: they are kept instead of printed.
fn hush_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if QUIET.with_borrow(|quiet| *quiet) {
                LAST_PANIC.with_borrow_mut(|last| *last = Some(info.to_string()));
            } else {
                before(info);
            }
        }));
    });
}

/// Runs with the panics of this thread kept instead of printed.
pub(crate) fn quietly<T>(run: impl FnOnce() -> T) -> T {
    hush_panics();
    let was_quiet = QUIET.replace(true);
    take_panic();
    let result = run();
    QUIET.set(was_quiet);
    result
}

/// The message of the last unreported panic, even if the replica caught it.
pub(crate) fn take_panic() -> Option<String> {
    LAST_PANIC.take()
}

/// What a panic said, with its place.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    let said = take_panic();
    said.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".into())
}
