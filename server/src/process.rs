//! Settings of the whole process, for the executables that contain the server.

use std::ffi::c_long;

/// The allocator that such an executable must use. It needs less memory and time for small strings than the system's.
pub use mimalloc::MiMalloc as Allocator;

/// Restricts a statically linked glibc to its built-in name services. It would otherwise load the modules that
/// /etc/nsswitch.conf lists, which belong to the host's glibc and can crash in this one.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn use_built_in_name_services() {
    unsafe extern "C" {
        fn __nss_configure_lookup(
            database: *const std::ffi::c_char,
            services: *const std::ffi::c_char,
        ) -> std::ffi::c_int;
    }
    for (database, services) in
        [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files"), (c"initgroups", c"files")]
    {
        // SAFETY: both arguments are C strings, and no other thread has started.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}

/// Configures the allocator and the C library.
///
/// # Safety
///
/// The process must not have started another thread.
pub unsafe fn configure() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();
    configure_allocator();
}

/// Configures only the allocator.
pub fn configure_allocator() {
    use mimalloc::{option_set, sys};
    const ALLOW_AND_SPLIT: c_long = 1;
    const ABOVE_EVERY_BLOCK_KIB: c_long = 4 << 20;
    // By default, a thread takes over each full page in which it frees a block. With that setting, the store's
    // compaction takes new pages instead of filling the gaps, and so needs memory when there is least.
    // `page_reclaim_on_free` cannot prevent it, because mimalloc reads that option before `main` starts.
    option_set(sys::mi_option_page_max_reclaim, 0);
    // By default, only whole huge pages return to the system, although a replica disables those.
    option_set(sys::mi_option_allow_thp, ALLOW_AND_SPLIT);
    // By default, the thread that frees 32 MiB also returns them, which would stall commits. The sweeper does that work.
    option_set(sys::mi_option_arena_purge_immediate_size, ABOVE_EVERY_BLOCK_KIB);
}
