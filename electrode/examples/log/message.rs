//! The messages for elections and catching up, which do not use the fast path.

use electrode::types::{OpNumber, View};
use serde::{Deserialize, Serialize};

/// The maximum line length. Such a line fits in a message even if every character is escaped.
pub const LINE_BYTES_MAX: usize = 200;
/// An upper bound on the size of a message without its lines.
const FRAME_BYTES: usize = 150;

#[derive(Serialize, Deserialize)]
pub enum Message {
    /// A candidate asks for votes and describes its log.
    #[serde(rename = "Elect")]
    RequestVote { view: View, log_view: View, last_op: OpNumber },
    /// Grants a vote.
    Vote { view: View },
    /// Asks the leader for its log, starting at `from`.
    #[serde(rename = "Ask")]
    FetchLog {
        view: View,
        #[serde(rename = "life")]
        incarnation: u32,
        from: OpNumber,
    },
    /// The leader's response, which is valid only for the incarnation that asked.
    Log {
        view: View,
        #[serde(rename = "life")]
        incarnation: u32,
        from: OpNumber,
        lines: Vec<String>,
        last_op: OpNumber,
    },
}

/// Returns the lines, starting at `from`, that fit in a message of `bytes` bytes.
pub fn lines_that_fit(log: &[String], from: OpNumber, bytes: usize) -> Vec<String> {
    let mut room = bytes.saturating_sub(FRAME_BYTES);
    let fits = |line: &&String| {
        let bytes = serde_json::to_string(line).map_or(usize::MAX, |json| json.len() + 1);
        let fits = bytes <= room;
        room = room.saturating_sub(bytes);
        fits
    };
    log.iter().skip((from.0 as usize).saturating_sub(1)).take_while(fits).cloned().collect()
}
