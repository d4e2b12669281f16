//! Measures peak allocation, to catch parsers that trust a length field.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// This thread's allocated bytes, and their maximum since [`measure_peak`] last reset it.
    static LIVE: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Wraps the system allocator and counts bytes per thread.
struct CountingAllocator;

#[global_allocator]
static COUNTING: CountingAllocator = CountingAllocator;

fn count(bytes: isize) {
    // Thread-locals are unavailable while the thread exits.
    let _ = LIVE.try_with(|live| {
        live.set(live.get() + bytes);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(live.get())));
    });
}

// SAFETY: every call is forwarded to `System` unchanged. Counting does not touch the allocation, and its
// thread-locals are initialised without allocating.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller keeps the contract of `alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // Both blocks can exist during the move.
        count(bytes as isize);
        count(-(layout.size() as isize));
        // SAFETY: the caller keeps the contract of `realloc`.
        unsafe { System.realloc(pointer, layout, bytes) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Runs `work` and returns its result and its peak allocation in bytes.
pub fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = LIVE.get();
    PEAK.set(before);
    let result = work();
    (result, usize::try_from(PEAK.get() - before).unwrap_or(0))
}

/// Runs `work` and returns its result.
///
/// # Panics
/// If its peak allocation exceeds `bytes_max`.
pub fn bounded<T>(bytes_max: usize, work: impl FnOnce() -> T) -> T {
    let (result, bytes) = measure_peak(work);
    assert!(
        bytes <= bytes_max,
        "peak allocation of {bytes} bytes exceeds the limit of {bytes_max} for this input"
    );
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_peak_allocation() {
        assert_eq!(measure_peak(|| ()).1, 0);
        assert_eq!(measure_peak(|| drop(vec![0u8; 1000])).1, 1000);
        let (buffers, bytes) = measure_peak(|| [vec![0u8; 300], vec![0u8; 500]]);
        assert_eq!((buffers.len(), bytes), (2, 800));
        assert_eq!(measure_peak(move || drop(buffers)).1, 0);
    }

    #[test]
    #[should_panic = "peak allocation of"]
    fn excessive_allocation_panics() {
        let claimed = 1 << 30;
        bounded(4096, || Vec::<u8>::with_capacity(claimed));
    }
}
