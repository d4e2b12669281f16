//! Settings of the whole process, for the executables that contain the server.

use std::ffi::{c_int, c_long};

/// The allocator that such an executable must use. It needs less memory and time for small strings than the system's.
pub use mimalloc::MiMalloc as Allocator;

/// `mi_option_page_reclaim_on_free` of mimalloc 3, which its Rust bindings do not name.
const PAGE_RECLAIM_ON_FREE: c_int = 35;
const NEVER: c_long = -1;

unsafe extern "C" {
    fn mi_option_set(option: c_int, value: c_long);
}

/// Restricts a statically linked glibc to its built-in name services. It would otherwise load the modules that
/// /etc/nsswitch.conf lists, which belong to the host's glibc and can crash in this one.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn use_built_in_name_services() {
    unsafe extern "C" {
        fn __nss_configure_lookup(
            database: *const std::ffi::c_char,
            services: *const std::ffi::c_char,
        ) -> c_int;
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
    // By default, a thread takes over each full page in which it frees a block. With that setting, the store's
    // compaction takes new pages instead of filling the gaps, and so needs memory when there is least.
    // SAFETY: mimalloc ignores unknown options, and no other thread has started.
    unsafe { mi_option_set(PAGE_RECLAIM_ON_FREE, NEVER) };
}
