//! RESP2 on the wire: requests to arguments, replies to bytes.
//!
//! Anybody can connect, so a request is an array of bulk strings (or an inline line, which people type into netcat),
//! of bounded size, never nested. What is wrong is said in
//! Redis's own words, and the connection ends. A request that arrives byte by byte is looked over once
//! ([`Progress`]).

pub use super::reply::{Protocol, Reply, write_reply};
mod inline;

use crate::store::VALUE_BYTES_MAX;

/// Longest argument. What the group takes may be less: that is refused by [`super::pipeline`] with an error
/// of its own, and the connection goes on.
pub const ARGUMENT_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Longest request.
pub const REQUEST_BYTES_MAX: usize = ARGUMENT_BYTES_MAX + 64 * 1024;
/// Longest line: a request that somebody types, or a length.
pub const LINE_BYTES_MAX: usize = 64 * 1024;
/// Most arguments of one request. Their list takes 1 MiB then, not three times the bytes that they came in.
pub const ARGUMENTS_MAX: usize = 65_536;

/// Longest argument of a request that is passed over, and most arguments: what Redis takes.
const PASSED_BYTES_MAX: usize = 512 << 20;
const PASSED_ARGUMENTS_MAX: usize = 1 << 20;

/// The rest of a request that is longer than allowed. It is passed over, and the connection goes on with what follows: one that
/// ended would make its client send everything again, what was executed too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excess {
    /// Bytes of the argument that comes, with its end.
    bytes: usize,
    /// Arguments behind it.
    left: usize,
    /// What would have been allowed.
    argument_bytes_max: usize,
}

impl Excess {
    /// Passes over what there is of it: how many bytes, and whether that was the end.
    pub fn pass(&mut self, input: &[u8]) -> Result<(usize, bool), ProtocolError> {
        let mut at = 0;
        loop {
            let passed = self.bytes.min(input.len() - at);
            (self.bytes, at) = (self.bytes - passed, at + passed);
            if self.bytes > 0 || self.left == 0 {
                return Ok((at, self.bytes == 0));
            }
            let Some((length, next)) = argument_length(input, at)? else { return Ok((at, false)) };
            (self.bytes, self.left, at) = (length + 2, self.left - 1, next);
        }
    }
}

/// What is wrong with a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments.
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// The length of one.
    #[error("invalid bulk length")]
    BulkLength,
    /// Something else where an argument should begin.
    #[error("expected '$', got '{0}'")]
    Expected(char),
    /// A line that does not end.
    #[error("too big {0}")]
    TooBigLine(&'static str),
    /// A quote that is not closed, or not the end of its word.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// Nobody returns this any more.
    #[error("too big request: the limit is {REQUEST_BYTES_MAX} bytes")]
    TooBig,
    /// More than this server takes, of something that Redis would: after so many bytes its rest can be passed over.
    #[error(
        "request too large, not executed: the limits are {} bytes per argument, {REQUEST_BYTES_MAX} bytes in \
         total and {ARGUMENTS_MAX} arguments", .1.argument_bytes_max
    )]
    TooLong(usize, Excess),
    /// What else there is.
    #[error("{0}")]
    Malformed(String),
}

/// A request's arguments and its length in bytes; `None` if it is not there as a whole yet.
pub type Found<'a> = Result<Option<(Vec<&'a [u8]>, usize)>, ProtocolError>;

/// How far a request that is not there as a whole was looked over: what is known is not looked at again.
#[derive(Debug)]
pub struct Progress {
    /// Where the next argument begins; 0 as long as their number is not known.
    at: usize,
    /// Arguments from there on.
    left: usize,
    argument_bytes_max: usize,
}

impl Progress {
    /// Nothing yet, of requests whose arguments have so many bytes at most, and never more than [`ARGUMENT_BYTES_MAX`].
    pub fn of_arguments(bytes_max: usize) -> Self {
        Self { at: 0, left: 0, argument_bytes_max: bytes_max.min(ARGUMENT_BYTES_MAX) }
    }
}

impl Default for Progress {
    fn default() -> Self {
        Self::of_arguments(ARGUMENT_BYTES_MAX)
    }
}

/// The first request in `input`. `progress` is that of the last call if there was none and `input` has grown since;
/// `text` is empty, and holds the arguments if they are not in `input` as they are meant.
pub fn next_request<'a>(input: &'a [u8], progress: &mut Progress, text: &'a mut Vec<u8>) -> Found<'a> {
    let found = match input.first() {
        None => Ok(None),
        Some(b'*') => array(input, progress),
        Some(_) => inline(input, progress.argument_bytes_max, text),
    };
    if !matches!(found, Ok(None)) {
        *progress = Progress::of_arguments(progress.argument_bytes_max);
    }
    found
}

/// [`next_request`] for what nearly all requests are: a few short arguments that have arrived together. How many of `arguments` they
/// are, and the length; `None` for anything else, right or wrong.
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
        let ([b'\r', b'\n', bytes @ .., b'\r', b'\n'], behind) = rest[at..].split_at_checked(length + 4)?
        else {
            return None;
        };
        (*argument, rest) = (bytes, behind);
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
            Ok(left) if left <= PASSED_ARGUMENTS_MAX => {
                return Err(ProtocolError::TooLong(at, Excess { bytes: 0, left, argument_bytes_max }));
            }
            Ok(_) => return Err(ProtocolError::MultibulkLength),
            // Redis takes less than nothing for nothing.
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
        // Those that came first are not among them.
        return array(&input[..progress.at], &mut Progress::default());
    }
    Ok(Some((arguments, progress.at)))
}

/// How long the argument is that begins at `at`, and where it does behind that; `None` if that is not there yet.
fn argument_length(input: &[u8], at: usize) -> Result<Option<(usize, usize)>, ProtocolError> {
    match input.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        // An error ends with its line: what would end it earlier is told as a space, as by Redis.
        Some(&other) => {
            let said = Some(char::from(other)).filter(|said| !said.is_control());
            return Err(ProtocolError::Expected(said.unwrap_or(' ')));
        }
    }
    let length = number(input, at + 1, "bulk count string", ProtocolError::BulkLength)?;
    let Some((length, next)) = length else { return Ok(None) };
    match usize::try_from(length) {
        Ok(length) if length <= PASSED_BYTES_MAX => Ok(Some((length, next))),
        _ => Err(ProtocolError::BulkLength),
    }
}

/// The line that begins at `from`, without its end, and where the next begins.
fn line<'a>(
    input: &'a [u8],
    from: usize,
    what: &'static str,
) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
    let rest = input.get(from..).unwrap_or_default();
    match rest.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
        Some(end) => {
            let line = &rest[..end];
            Ok(Some((line.strip_suffix(b"\r").unwrap_or(line), from + end + 1)))
        }
        None if rest.len() >= LINE_BYTES_MAX => Err(ProtocolError::TooBigLine(what)),
        None => Ok(None),
    }
}

fn number(
    input: &[u8],
    from: usize,
    what: &'static str,
    error: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let Some((digits, next)) = line(input, from, what)? else { return Ok(None) };
    let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(error)?;
    Ok(Some((number, next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_request_is_read_as_any_other_or_not_at_all() {
        let whole = b"*3\r\n$3\r\nset\r\n$0\r\n\r\n$12\r\nab\r\n$1\r\ncdef\r\n*";
        let mut read = 0;
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut input = whole.to_vec();
            input[at] = byte;
            for (input, bytes_max) in [(&input[..], 12), (&input[..], 11), (&input[..=at], 12)] {
                let (mut progress, mut arguments) = (Progress::of_arguments(bytes_max), Default::default());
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
    use proptest::prelude::*;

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
    fn what_arrives_in_pieces_is_looked_over_once() {
        let request = request(&vec![&b""[..]; ARGUMENTS_MAX]);
        let mut progress = Progress::default();
        for end in request.len() - 10_000..request.len() {
            assert_eq!(next_from(&request[..end], &mut progress), Ok(None));
            assert!(progress.at + 2 * "$0\r\n\r\n".len() > end, "the next call goes on at {}", progress.at);
        }
        assert_eq!(next_from(&request, &mut progress).unwrap().unwrap().1, request.len());
    }

    #[test]
    fn what_is_wrong_is_said_in_redis_words() {
        let said = |bytes: &[u8]| next(bytes).unwrap_err().to_string();
        assert_eq!(said(b"*x\r\n"), "invalid multibulk length");
        assert_eq!(said(b"*99999999\r\n"), "invalid multibulk length");
        assert_eq!(said(b"get \"k\r\n"), "unbalanced quotes in request");
        assert_eq!(said(b"*1\r\n:5\r\n"), "expected '$', got ':'");
        assert_eq!(said(b"*1\r\n*1\r\n"), "expected '$', got '*'");
        assert_eq!(said(b"*1\r\n\n"), "expected '$', got ' '", "no line of its own");
        assert_eq!(said(b"*1\r\n$-1\r\n"), "invalid bulk length");
        assert_eq!(said(b"*1\r\n$abc\r\n"), "invalid bulk length");
        assert_eq!(said(b"*1\r\n$1000000000\r\n"), "invalid bulk length");
        let endless = vec![b'1'; LINE_BYTES_MAX];
        assert_eq!(said(&endless), "too big inline request");
        assert_eq!(said(&[b"*", &endless[..]].concat()), "too big mbulk count string");
        assert_eq!(said(&[b"*1\r\n$", &endless[..]].concat()), "too big bulk count string");
        assert!(!said(b"*1\r\n$2\r\nabXX").is_empty());
        assert_eq!(next(&request(&[&vec![0; ARGUMENT_BYTES_MAX]])).unwrap().unwrap().0.len(), 1);
    }

    /// Whatever is too much of it: nothing is done, and what follows is found.
    #[test]
    fn what_is_too_long_is_passed_over() {
        let long = vec![b'$'; ARGUMENT_BYTES_MAX + 1];
        let many = vec![&b"k"[..]; ARGUMENTS_MAX + 1];
        for excessive in [
            request(&[b"SET", b"k", &long, b"EX", b"5"]),
            request(&[&vec![0; 600_000], &vec![0; 600_000]]),
            request(&many),
        ] {
            let input = [&excessive[..], b"PING\r\n"].concat();
            for piece in [1000, 16 * 1024, usize::MAX] {
                let ProtocolError::TooLong(mut at, mut excess) = next(&input).unwrap_err() else {
                    panic!("too long")
                };
                loop {
                    let end = at.saturating_add(piece).min(input.len());
                    let (passed, is_over) = excess.pass(&input[at..end]).unwrap();
                    at += passed;
                    if is_over {
                        break;
                    }
                    assert!(passed > 0, "no way on at {at}");
                }
                assert_eq!(&input[at..], b"PING\r\n");
            }
        }
    }

    #[test]
    fn replies_are_written_as_redis_writes_them() {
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

    proptest! {
        #[test]
        fn requests_are_found_however_they_are_cut(
            requests in prop::collection::vec(
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..5), 1..4),
            cut in any::<prop::sample::Index>(),
        ) {
            let all: Vec<u8> = requests
                .iter()
                .flat_map(|arguments| request(&arguments.iter().map(Vec::as_slice).collect::<Vec<_>>()))
                .collect();
            let cut = cut.index(all.len() + 1);
            // First with the bytes before the cut, then with all of them.
            let (mut found, mut at, mut progress) = (Vec::new(), 0, Progress::default());
            for end in [cut, all.len()] {
                while let Some((arguments, length)) = next_from(&all[at..end], &mut progress).unwrap() {
                    found.push(arguments);
                    at += length;
                }
            }
            prop_assert_eq!(found, requests);
            prop_assert_eq!(at, all.len());
        }

        #[test]
        fn hostile_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..60), star: bool) {
            let mut bytes = bytes;
            if star {
                bytes.splice(0..0, *b"*2\r\n$");
            }
            let _ = next(&bytes);
        }

        #[test]
        fn hostile_text_never_panics(text in "[*$:0-9\r\n-]{0,60}") {
            let _ = next(text.as_bytes());
        }
    }
}
