//! What the other crates of this workspace use beyond the documented API. It can change in any release.

#[cfg(ebpf)]
pub use crate::attach::{PassStub, attach_pass_stub};
pub use crate::net::socket::control as udp_offload;
pub use crate::wire;

pub mod abi {
    pub use crate::abi::{
        ACK_OP_BITS, BUSY_SHIFT, FLAG_ACK_LATER, FLAG_KEY_1, FLAG_PADDED, GSO_SEGMENTS_MAX, HEADER_BYTES,
        Header, JUMBO_BYTES_MAX, JUMBO_MTU, Kind, MEMBER_DIVERTED, MEMBERS_MAX, OP_BITS, PAYLOAD_BYTES_MAX,
        SENDER_CLIENT, SLOT_HEADER_BYTES, STATE_SHIFT,
    };
}

pub mod clock {
    pub use crate::clock::{COARSE_LAG_NS, monotonic_ns, yield_was_contended};
}

pub mod diagnostics {
    pub use crate::diagnostics::{
        FaultWatch, MIN_MTU_PAYLOAD_BYTES, PathProber, Probe, Report, path_payload_bytes,
        silence_under_overload,
    };
}

#[cfg(feature = "simulation")]
pub mod model {
    pub use crate::model::{
        Action, Config, Control, Kernel, Outcome, Params, PlantedBugs, Round, Run, Slot, Step, frame, params,
    };
}

pub mod read_cache {
    pub use crate::read_cache::{
        BATCH_BYTES_MAX, BATCH_MARK, CacheEntry, ClientHash, FROM_KERNEL, QUERY_BYTES_MAX,
        QUERY_HEADER_BYTES, Query, RESPONSE_BYTES_MAX, ReadBatch, slots,
    };
}

#[cfg(feature = "simulation")]
pub mod simulation;

pub mod sys {
    pub use crate::sys::{PORTABLE, boot_id, files, mount_id, prefetch, socket};
}

pub mod words {
    pub use crate::words::{
        GateState, GateWord, ack_senders, ack_word, ack_word_is_for, mac_word, op_in_epoch, tagged,
    };
}
