//! The RESP request parser.
//!
//! Input is untrusted, so a request must be a flat, bounded array of bulk strings, or an inline command.
//! Errors use Redis's wording. The parser is incremental ([`Progress`]), so a request that arrives in small
//! chunks is not rescanned from the start after every chunk.

pub use super::reply::{Protocol, Reply, write_reply};
mod inline;

use crate::store::VALUE_BYTES_MAX;

/// The longest argument. If the group's limit is lower, [`super::pipeline`] rejects the command and the connection stays open.
pub const ARGUMENT_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Longest request.
pub const REQUEST_BYTES_MAX: usize = ARGUMENT_BYTES_MAX + 64 * 1024;
/// The longest inline command or length line.
pub const LINE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of arguments per request. It limits the vector of argument slices to 1 MiB. That vector
/// could otherwise be three times as large as the request.
pub const ARGUMENTS_MAX: usize = 65_536;

/// An oversized request is skipped if its argument sizes and count are within these limits, which are those
/// of Redis. Beyond them, it is a protocol error.
const SKIPPED_BYTES_MAX: usize = 512 << 20;
const SKIPPED_ARGUMENTS_MAX: usize = 1 << 20;

/// The unread part of an oversized request. It is skipped, because closing the connection would make the
/// client resend requests that were already executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    /// The remaining bytes of the current argument, including its CRLF.
    bytes: usize,
    /// The number of arguments after the current one.
    left: usize,
    /// The limit to name in the error.
    argument_bytes_max: usize,
}

impl Excess {
    /// Skips input. Returns the number of bytes skipped, and whether the request has ended.
    pub fn skip(&mut self, input: &[u8]) -> Result<(usize, bool), ProtocolError> {
        let mut at = 0;
        loop {
            let skipped = self.bytes.min(input.len() - at);
            (self.bytes, at) = (self.bytes - skipped, at + skipped);
            if self.bytes > 0 || self.left == 0 {
                return Ok((at, self.bytes == 0));
            }
            let Some((length, next)) = argument_length(input, at)? else { return Ok((at, false)) };
            (self.bytes, self.left, at) = (length + 2, self.left - 1, next);
        }
    }
}

/// An invalid request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The argument count is invalid.
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// An argument's length is invalid.
    #[error("invalid bulk length")]
    BulkLength,
    /// An argument does not start with `$`.
    #[error("expected '$', got '{0}'")]
    Expected(char),
    /// A line exceeds [`LINE_BYTES_MAX`].
    #[error("too big {0}")]
    TooBigLine(&'static str),
    /// A quote is not closed, or is not followed by whitespace.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// No longer returned; see [`Self::TooLong`].
    #[error("too big request: the limit is {REQUEST_BYTES_MAX} bytes")]
    TooBig,
    /// The request exceeds this server's limits, but not Redis's. Holds the bytes consumed and the part still to skip.
    #[error(
        "request too large, not executed: the limits are {} bytes per argument, {REQUEST_BYTES_MAX} bytes in \
         total and {ARGUMENTS_MAX} arguments", .1.argument_bytes_max
    )]
    TooLong(usize, Excess),
    /// Any other error.
    #[error("{0}")]
    Malformed(String),
}

/// A request's arguments and its length in bytes, or `None` if it is incomplete.
pub type Found<'a> = Result<Option<(Vec<&'a [u8]>, usize)>, ProtocolError>;

/// The parser's position in an incomplete request.
#[derive(Debug)]
pub struct Progress {
    /// The offset of the next argument, or 0 until the argument count has been parsed.
    at: usize,
    /// The number of arguments still to parse.
    left: usize,
    argument_bytes_max: usize,
}

impl Progress {
    /// Creates a parser state that limits arguments to `bytes_max`, or [`ARGUMENT_BYTES_MAX`] if that is lower.
    pub fn with_argument_limit(bytes_max: usize) -> Self {
        Self { at: 0, left: 0, argument_bytes_max: bytes_max.min(ARGUMENT_BYTES_MAX) }
    }
}

impl Default for Progress {
    fn default() -> Self {
        Self::with_argument_limit(ARGUMENT_BYTES_MAX)
    }
}

/// Parses the first request in `input`.
///
/// After `Ok(None)`, call again with the same `progress` once more input has arrived. `text` must be empty,
/// and receives the unescaped arguments of an inline command.
pub fn next_request<'a>(input: &'a [u8], progress: &mut Progress, text: &'a mut Vec<u8>) -> Found<'a> {
    let found = match input.first() {
        None => Ok(None),
        Some(b'*') => array(input, progress),
        Some(_) => inline(input, progress.argument_bytes_max, text),
    };
    if !matches!(found, Ok(None)) {
        *progress = Progress::with_argument_limit(progress.argument_bytes_max);
    }
    found
}

/// The fast path of [`next_request`], for a complete request with a few short arguments. Returns their count
/// and the request's length, or `None` for any other input.
#[inline]
pub(super) fn short_request<'a>(
    input: &'a [u8],
    progress: &Progress,
    arguments: &mut [&'a [u8]; 8],
) -> Option<(usize, usize)> {
    let [b'*', count @ b'1'..=b'8', b'\r', b'\n', rest @ ..] = input else { return None };
    let (count, mut rest) = (usize::from(count - b'0'), rest);
    for argument in &mut arguments[..count] {
        let [b'$', b'0'..=b'9', ..] = rest else { return None };
        let (mut at, mut length) = (1, 0);
        while let (..5, Some(digit @ b'0'..=b'9')) = (at, rest.get(at)) {
            (at, length) = (at + 1, 10 * length + usize::from(digit - b'0'));
        }
        let ([b'\r', b'\n', bytes @ .., b'\r', b'\n'], tail) = rest[at..].split_at_checked(length + 4)?
        else {
            return None;
        };
        (*argument, rest) = (bytes, tail);
        if length > progress.argument_bytes_max {
            return None;
        }
    }
    (progress.at == 0).then_some((count, input.len() - rest.len()))
}

fn inline<'a>(input: &[u8], argument_bytes_max: usize, text: &'a mut Vec<u8>) -> Found<'a> {
    let Some((line, next)) = line(input, 0, "inline request")? else { return Ok(None) };
    let words = inline::words(line, text)?;
    if words.iter().any(|word| word.len() > argument_bytes_max) {
        return Err(ProtocolError::TooLong(next, Excess { bytes: 0, left: 0, argument_bytes_max }));
    }
    Ok(Some((words.into_iter().map(|word| &text[word]).collect(), next)))
}

fn array<'a>(input: &'a [u8], progress: &mut Progress) -> Found<'a> {
    let argument_bytes_max = progress.argument_bytes_max;
    let is_new = progress.at == 0;
    if is_new {
        let count = number(input, 1, "mbulk count string", ProtocolError::MultibulkLength)?;
        let Some((count, at)) = count else { return Ok(None) };
        *progress = match usize::try_from(count) {
            Ok(left) if left <= ARGUMENTS_MAX => Progress { at, left, argument_bytes_max },
            Ok(left) if left <= SKIPPED_ARGUMENTS_MAX => {
                return Err(ProtocolError::TooLong(at, Excess { bytes: 0, left, argument_bytes_max }));
            }
            Ok(_) => return Err(ProtocolError::MultibulkLength),
            // Redis treats a negative count as zero.
            Err(_) => Progress { at, left: 0, argument_bytes_max },
        };
        if progress.left == 0 {
            return Ok(Some((Vec::new(), at)));
        }
    }
    let mut arguments = Vec::new();
    while progress.left > 0 {
        let Some((length, next)) = argument_length(input, progress.at)? else { return Ok(None) };
        let end = next + length + 2;
        if length > argument_bytes_max || end > REQUEST_BYTES_MAX {
            let excess = Excess { bytes: length + 2, left: progress.left - 1, argument_bytes_max };
            return Err(ProtocolError::TooLong(next, excess));
        }
        match input.get(end - 2..end) {
            None => return Ok(None),
            Some(b"\r\n") => arguments.push(&input[next..next + length]),
            Some(_) => {
                return Err(ProtocolError::Malformed("an argument exceeds its declared length".to_owned()));
            }
        }
        *progress = Progress { at: end, left: progress.left - 1, argument_bytes_max };
    }
    if !is_new {
        // The request is complete. Parse it again from the start, because earlier calls did not keep their arguments.
        return array(&input[..progress.at], &mut Progress::default());
    }
    Ok(Some((arguments, progress.at)))
}

/// Returns the length of the argument at `at` and the offset of its data, or `None` if its header is incomplete.
fn argument_length(input: &[u8], at: usize) -> Result<Option<(usize, usize)>, ProtocolError> {
    match input.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        // Like Redis, replace control characters, which could end the error line.
        Some(&other) => {
            let found = Some(char::from(other)).filter(|found| !found.is_control());
            return Err(ProtocolError::Expected(found.unwrap_or(' ')));
        }
    }
    let length = number(input, at + 1, "bulk count string", ProtocolError::BulkLength)?;
    let Some((length, next)) = length else { return Ok(None) };
    match usize::try_from(length) {
        Ok(length) if length <= SKIPPED_BYTES_MAX => Ok(Some((length, next))),
        _ => Err(ProtocolError::BulkLength),
    }
}

/// Returns the line at `from` without its terminator, and the offset of the next line.
fn line<'a>(
    input: &'a [u8],
    from: usize,
    label: &'static str,
) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
    let rest = input.get(from..).unwrap_or_default();
    match rest.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
        Some(end) => {
            let line = &rest[..end];
            Ok(Some((line.strip_suffix(b"\r").unwrap_or(line), from + end + 1)))
        }
        None if rest.len() >= LINE_BYTES_MAX => Err(ProtocolError::TooBigLine(label)),
        None => Ok(None),
    }
}

fn number(
    input: &[u8],
    from: usize,
    label: &'static str,
    error: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let Some((digits, next)) = line(input, from, label)? else { return Ok(None) };
    let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(error)?;
    Ok(Some((number, next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_agrees_with_general_parser() {
        let whole = b"*3\r\n$3\r\nset\r\n$0\r\n\r\n$12\r\nab\r\n$1\r\ncdef\r\n*";
        let mut read = 0;
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut input = whole.to_vec();
            input[at] = byte;
            for (input, bytes_max) in [(&input[..], 12), (&input[..], 11), (&input[..=at], 12)] {
                let (mut progress, mut arguments) =
                    (Progress::with_argument_limit(bytes_max), Default::default());
                if let Some((count, length)) = short_request(input, &progress, &mut arguments) {
                    assert_eq!(
                        next_request(input, &mut progress, &mut Vec::new()),
                        Ok(Some((arguments[..count].to_vec(), length)))
                    );
                    read += 1;
                }
            }
        }
        assert!(read > 15 * 256, "{read}");
    }

    fn request(arguments: &[&[u8]]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }

    type Owned = Result<Option<(Vec<Vec<u8>>, usize)>, ProtocolError>;

    fn next_from(input: &[u8], progress: &mut Progress) -> Owned {
        let mut text = Vec::new();
        let found = next_request(input, progress, &mut text)?;
        Ok(found.map(|(arguments, length)| (arguments.iter().map(|a| a.to_vec()).collect(), length)))
    }

    fn next(input: &[u8]) -> Owned {
        next_from(input, &mut Progress::default())
    }

    #[test]
    fn arrays_and_inline_lines_are_requests() {
        let found = |words: &[&[u8]], length| Ok(Some((words.iter().map(|w| w.to_vec()).collect(), length)));
        let bytes = request(&[b"SET", b"k", b"a\r\nb"]);
        assert_eq!(next(&bytes), found(&[b"SET", b"k", b"a\r\nb"], bytes.len()));
        assert_eq!(next(b"  get  k \r\nrest"), found(&[b"get", b"k"], 11));
        assert_eq!(next(b"get \"a k\"\nrest"), found(&[b"get", b"a k"], 10));
        assert_eq!(next(b"\r\n"), found(&[], 2));
        assert_eq!(next(b"*0\r\n"), found(&[], 4));
        assert_eq!(next(b"*-1\r\n"), found(&[], 5));
        assert_eq!(next(b"*-7\r\nPING\r\n"), found(&[], 5));
        let many = request(&vec![&b"k"[..]; ARGUMENTS_MAX]);
        assert_eq!(next(&many).unwrap().unwrap().0.len(), ARGUMENTS_MAX);
    }

    #[test]
    fn partial_request_is_not_rescanned() {
        let request = request(&vec![&b""[..]; ARGUMENTS_MAX]);
        let mut progress = Progress::default();
        for end in request.len() - 10_000..request.len() {
            assert_eq!(next_from(&request[..end], &mut progress), Ok(None));
            assert!(progress.at + 2 * "$0\r\n\r\n".len() > end, "parsing resumes at {}", progress.at);
        }
        assert_eq!(next_from(&request, &mut progress).unwrap().unwrap().1, request.len());
    }

    #[test]
    fn protocol_errors_match_redis() {
        let error_for = |bytes: &[u8]| next(bytes).unwrap_err().to_string();
        assert_eq!(error_for(b"*x\r\n"), "invalid multibulk length");
        assert_eq!(error_for(b"*99999999\r\n"), "invalid multibulk length");
        assert_eq!(error_for(b"get \"k\r\n"), "unbalanced quotes in request");
        assert_eq!(error_for(b"*1\r\n:5\r\n"), "expected '$', got ':'");
        assert_eq!(error_for(b"*1\r\n*1\r\n"), "expected '$', got '*'");
        assert_eq!(error_for(b"*1\r\n\n"), "expected '$', got ' '", "the error is one line");
        assert_eq!(error_for(b"*1\r\n$-1\r\n"), "invalid bulk length");
        assert_eq!(error_for(b"*1\r\n$abc\r\n"), "invalid bulk length");
        assert_eq!(error_for(b"*1\r\n$1000000000\r\n"), "invalid bulk length");
        let endless = vec![b'1'; LINE_BYTES_MAX];
        assert_eq!(error_for(&endless), "too big inline request");
        assert_eq!(error_for(&[b"*", &endless[..]].concat()), "too big mbulk count string");
        assert_eq!(error_for(&[b"*1\r\n$", &endless[..]].concat()), "too big bulk count string");
        assert!(!error_for(b"*1\r\n$2\r\nabXX").is_empty());
        assert_eq!(next(&request(&[&vec![0; ARGUMENT_BYTES_MAX]])).unwrap().unwrap().0.len(), 1);
    }

    #[test]
    fn oversized_request_is_skipped() {
        let long = vec![b'$'; ARGUMENT_BYTES_MAX + 1];
        let many = vec![&b"k"[..]; ARGUMENTS_MAX + 1];
        for excessive in [
            request(&[b"SET", b"k", &long, b"EX", b"5"]),
            request(&[&vec![0; 600_000], &vec![0; 600_000]]),
            request(&many),
        ] {
            let input = [&excessive[..], b"PING\r\n"].concat();
            for chunk_bytes in [1000, 16 * 1024, usize::MAX] {
                let ProtocolError::TooLong(mut at, mut excess) = next(&input).unwrap_err() else {
                    panic!("too long")
                };
                loop {
                    let end = at.saturating_add(chunk_bytes).min(input.len());
                    let (skipped, is_complete) = excess.skip(&input[at..end]).unwrap();
                    at += skipped;
                    if is_complete {
                        break;
                    }
                    assert!(skipped > 0, "no progress at {at}");
                }
                assert_eq!(&input[at..], b"PING\r\n");
            }
        }
    }

    #[test]
    fn reply_encoding_matches_redis() {
        let written = |reply: Reply| {
            let mut output = b"before".to_vec();
            write_reply(&reply, Protocol::Resp2, &mut output);
            String::from_utf8(output).unwrap()
        };
        assert_eq!(written(Reply::Simple("OK")), "before+OK\r\n");
        assert_eq!(written(Reply::Error("ERR no".into())), "before-ERR no\r\n");
        assert_eq!(written(Reply::Integer(-3)), "before:-3\r\n");
        assert_eq!(written(Reply::Bulk(b"ab".to_vec())), "before$2\r\nab\r\n");
        assert_eq!(written(Reply::Bulk(vec![])), "before$0\r\n\r\n");
        assert_eq!(written(Reply::Null), "before$-1\r\n");
        assert_eq!(written(Reply::Array(vec![])), "before*0\r\n");
        assert_eq!(written(Reply::Array(vec![Reply::Integer(1), Reply::Null])), "before*2\r\n:1\r\n$-1\r\n");

        let nested = Reply::Map(vec![("a", Reply::Null), ("b", Reply::Array(vec![Reply::Integer(1)]))]);
        assert_eq!(written(nested.clone()), "before*4\r\n$1\r\na\r\n$-1\r\n$1\r\nb\r\n*1\r\n:1\r\n");
        let mut output = Vec::new();
        write_reply(&nested, Protocol::Resp3, &mut output);
        assert_eq!(output, b"%2\r\n$1\r\na\r\n_\r\n$1\r\nb\r\n*1\r\n:1\r\n");
    }
}
